//! `pintle restore`: a whole cluster on one stopped server ([`cluster`]), or one namespace in a running cluster.

mod cluster;
mod destination;
pub(crate) mod export;
pub(crate) mod import;
mod mode;
mod namespace;
mod new_keys;
mod protections;
mod rehearsal;

use std::path::PathBuf;

use anyhow::Result;
use jiff::Timestamp;
use pintle_common::exit::{self, Exit};

use self::namespace::NamespaceArgs;
use crate::backup::source::SourceArgs;
use crate::join::NewServerArgs;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    pintle restore s3://backups/prod --secret-file secret     on a new machine, up to the last recorded change\n  \
    pintle restore --to 2026-12-27T10:15:00Z                  from this server's own backups\n  \
    pintle restore /var/lib/pintle                            go on from this server after the others are lost\n  \
    pintle restore --namespace shop --to 10m --dry-run        what was in shop ten minutes ago, and is gone")]
pub(crate) struct RestoreArgs {
    /// A backup or snapshot file, a directory or s3://BUCKET/PREFIX with backups, or a server's data directory
    /// [default: this server's backup directory]
    #[arg(required_unless_present = "to")]
    source: Option<String>,
    /// The point in time to restore: an RFC 3339 time, a duration before now such as 10m, or `latest`
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<Timestamp>,
    /// The server's configuration file [default: server.yaml in --directory]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    machine: NewServerArgs,
    #[command(flatten)]
    mode: mode::ModeArgs,
    /// Go on although no known key decrypts some objects; they stay unreadable
    #[arg(long, conflicts_with = "namespace")]
    allow_undecryptable: bool,
    #[command(flatten)]
    one_namespace: NamespaceArgs,
    #[command(flatten)]
    reading: SourceArgs,
}

/// `latest` is the end of time.
pub(crate) fn moment(text: &str) -> Result<Timestamp, &'static str> {
    let now = Timestamp::now();
    let ago = || now.checked_sub(crate::units::duration(text.strip_suffix(" ago").unwrap_or(text))?).ok();
    match text.parse().ok().or_else(ago) {
        _ if text == "latest" => Ok(Timestamp::MAX),
        Some(time) if time > now => Err("this is in the future by this machine's clock"),
        Some(time) => Ok(time),
        None => Err("write a time with its zone, such as 2026-12-27T10:15:00Z; a time ago, such as 10m; or latest"),
    }
}

pub(crate) async fn run(args: RestoreArgs) -> Result<()> {
    match (&args.one_namespace.namespace, args.to) {
        (Some(name), Some(time)) => namespace::run(name, time, &args.one_namespace).await,
        _ if args.one_namespace.access.is_given() => {
            let text =
                "a whole cluster is restored on a stopped server, not by a kubeconfig; did you mean --namespace?";
            Err(exit::with(Exit::Usage, text.to_owned()))
        }
        _ => cluster::run(&args).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_never_ambiguous_or_in_the_future() {
        assert_eq!(moment("2026-01-01T12:00:00+01:00"), Ok("2026-01-01T11:00:00Z".parse().expect("time")));
        for text in ["10m", "10m ago"] {
            assert_eq!(moment(text).expect(text).duration_until(Timestamp::now()).as_mins(), 10);
        }
        for text in ["2026-01-01T12:00:00", "2026-01-01", "9000-01-01T00:00:00Z", "10", "-5m", ""] {
            assert!(moment(text).is_err(), "{text}");
        }
    }
}
