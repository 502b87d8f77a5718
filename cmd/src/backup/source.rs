//! The flags that locate backups, and their secret, without a running cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use pintle_backup::{Secret, Target};
use pintle_base::text;
use pintle_cluster::backup::catalogue::{HistoryId, Moment};
use pintle_cluster::backup::copies::{Copies, Location};
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::recover::{Recovered, Recovery, Wanted};
use pintle_common::exit::{self, Exit};
use pintle_common::pki::Authority;
use pintle_common::progress::{Progress, megabytes};

use super::config::{DEFAULT_REGION, S3Config};

const SECRET_VARIABLE: &str = "PINTLE_BACKUP_SECRET";

#[derive(clap::Args)]
#[command(next_help_heading = "Reading backups")]
pub(crate) struct SourceArgs {
    /// File with the output of `pintle backup secret` [default: $PINTLE_BACKUP_SECRET, else this server's own secret]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// The history to read, from `pintle backup list`, if several ran at the same time
    #[arg(long, value_name = "ID")]
    pub(crate) history: Option<HistoryId>,
    /// URL of the S3 server [default: AWS]
    #[arg(long, env = "AWS_ENDPOINT_URL", value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long, env = "AWS_REGION", default_value = DEFAULT_REGION, value_name = "REGION")]
    s3_region: String,
    /// File with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: these environment variables]
    #[arg(long, value_name = "FILE")]
    s3_credentials_file: Option<PathBuf>,
    /// CA certificates of the S3 server [default: those that this machine trusts]
    #[arg(long, value_name = "FILE")]
    s3_ca_file: Option<PathBuf>,
}

/// A backup target, and optionally one file in it.
pub(crate) struct Source {
    pub(crate) target: Target,
    pub(crate) file: Option<String>,
}

impl SourceArgs {
    /// `location` is a file, a directory, or the same as `s3://BUCKET/PATH`.
    pub(crate) fn source(&self, location: &str) -> Result<Source> {
        if location.starts_with("s3://") {
            let (url, file) = match location.rsplit_once('/') {
                Some((url, file)) if file.ends_with(".backup") => (url, Some(file.to_owned())),
                _ => (location, None),
            };
            let config = S3Config {
                url: url.to_owned(),
                endpoint: self.s3_endpoint.clone(),
                region: Some(self.s3_region.clone()),
                credentials_file: self.s3_credentials_file.clone(),
                ca_file: self.s3_ca_file.clone(),
            };
            let bucket = config.bucket().map_err(|error| exit::with(Exit::Usage, format!("{error:#}")))?;
            return Ok(Source { target: Target::S3(Box::new(bucket)), file });
        }
        let path = std::path::absolute(location).ok().filter(|path| path.exists());
        let path =
            path.ok_or_else(|| exit::with(Exit::NotFound, format!("there is no file or directory {location:?}")))?;
        Ok(match (path.parent(), path.file_name().and_then(|name| name.to_str())) {
            (Some(parent), Some(name)) if !path.is_dir() => {
                Source { target: Target::Directory(parent.to_owned()), file: Some(name.to_owned()) }
            }
            _ => Source { target: Target::Directory(path), file: None },
        })
    }

    /// The secret that was given, else that of the keys in `pki_dir`.
    pub(crate) fn secret(&self, pki_dir: &Path) -> Result<Secret> {
        if let Some(secret) = self.given_secret()? {
            return Ok(secret);
        }
        if pki_dir.join("ca.crt").exists() {
            return Authority::load(pki_dir)?.backup_secret();
        }
        let text = "backups are encrypted; pass the output of `pintle backup secret` with --secret-file";
        Err(exit::with(Exit::Usage, text.to_owned()))
    }

    pub(super) fn given_secret(&self) -> Result<Option<Secret>> {
        let given = match &self.secret_file {
            Some(path) => Some(text::read(path).with_context(|| format!("read {}", path.display()))?),
            None => std::env::var(SECRET_VARIABLE).ok().filter(|text| !text.is_empty()),
        };
        let Some(given) = given else { return Ok(None) };
        given.parse::<Secret>().map(Some).map_err(|error| exit::with(Exit::Usage, format!("{error}")))
    }
}

/// If `given` is a former secret of this server, the later key records and revocations must still be read.
pub(crate) fn with_successors(mut given: Secret, pki_dir: &Path) -> Secret {
    if let Ok(own) = Authority::load(pki_dir).and_then(|keys| keys.backup_secret())
        && own.candidates().any(|candidate| candidate == given)
    {
        given.add_fallback(&own);
    }
    given
}

impl Source {
    /// The path of the named file, after a download.
    pub(crate) async fn fetch_file(&self, scratch: &Scratch, progress: &Progress) -> Result<Option<PathBuf>> {
        let Some(name) = &self.file else { return Ok(None) };

        let step = progress.begin("source");
        let report = |bytes| progress.waiting(&step, &megabytes(bytes));
        let path = self.target.fetch(name, &scratch.join(name), &report).await;
        let path = path.with_context(|| format!("fetch {name} from {}", self.target))?;
        progress.done(step, name);
        Ok(Some(path))
    }
}

/// What [`SourceArgs::open`] needs beside the flags.
pub(crate) struct Request<'a> {
    pub(crate) source: &'a Source,
    /// The result of [`Source::fetch_file`].
    pub(crate) file: Option<PathBuf>,
    /// Further copies, which may be unavailable.
    pub(crate) other_targets: Vec<Target>,
    /// The value of `--to`.
    pub(crate) to: Option<Timestamp>,
    pub(crate) secret: Secret,
}

impl SourceArgs {
    /// Lists the source, and selects the cluster. A named file is wanted as it is, and otherwise the latest state.
    pub(crate) async fn open<'a>(
        &self,
        request: Request<'_>,
        scratch: &'a Scratch,
        progress: &'a Progress,
    ) -> Result<(Recovery<'a>, Wanted)> {
        let Request { source, file, other_targets, to, secret } = request;
        let mut recovery = Recovery::new(Copies::default(), 0, secret, scratch);
        recovery.progress = Some(progress);

        let step = progress.begin("catalogue");
        let listing = recovery.copies.add(vec![Location::Target(source.target.clone())]);
        let unlisted = progress.during(&step, listing).await.pop();
        // The source decides which cluster is meant, since a bucket may have several.
        let own_clusters = recovery.copies.clusters();
        let other_listings = recovery.copies.add(other_targets.into_iter().map(Location::Target).collect());
        let mut errors = progress.during(&step, other_listings).await;
        progress.during(&step, recovery.learn_former_secrets()).await;
        progress.clear();

        match unlisted {
            // The right to read one file is enough to restore it as it is.
            Some(error) if file.is_some() && to.is_none() => errors.push(error),
            Some(error) => return Err(error),
            None => (),
        }
        for error in errors {
            progress.note(&format!("warning: later changes, keys or revocations may be left out: {error:#}"));
        }

        let moment = Moment::from(to.unwrap_or(Timestamp::MAX));
        let Some(file) = file else {
            let clusters = if own_clusters.is_empty() { recovery.copies.clusters() } else { own_clusters };
            recovery.history = self.history;
            self.select_cluster(&mut recovery, clusters, progress).await?;
            return Ok((recovery, Wanted::Moment(moment)));
        };

        let name = recovery.add_file(&file).await?;
        if self.history.is_some_and(|history| recovery.history != Some(history)) {
            return Err(exit::with(Exit::Usage, format!("{} is of another history than --history", file.display())));
        }
        let wanted = if to.is_some() { Wanted::Moment(moment) } else { Wanted::Backup(name) };
        Ok((recovery, wanted))
    }

    /// Sets the one of `clusters` that is meant.
    async fn select_cluster(
        &self,
        recovery: &mut Recovery<'_>,
        mut clusters: Vec<u32>,
        progress: &Progress,
    ) -> Result<()> {
        // A standalone store has another cluster id in each history.
        if let Some(history) = self.history {
            let all = recovery.copies.clusters();
            let owner = all.into_iter().find(|cluster| recovery.copies.catalogue(*cluster).has_history(history));
            clusters = owner.map_or(clusters, |cluster| vec![cluster]);
        }

        if clusters.len() <= 1 {
            recovery.cluster = clusters.first().copied().unwrap_or(0);
            if let Some(mismatch) = recovery.secret_mismatch().await {
                bail!("{mismatch}; pass this cluster's current secret with --secret-file");
            }
            return Ok(());
        }

        // Not this machine's own secret: after a reinstallation, that is the one of the new, empty cluster.
        if self.given_secret()?.is_none() {
            for cluster in &clusters {
                recovery.cluster = *cluster;
                // As after --new-keys.
                if recovery.was_restored().await {
                    progress.note(&format!(
                        "warning: this reads the cluster {cluster:08x}, whose secret this server has; for another \
                         one in {}, pass --secret-file",
                        recovery.copies.describe()
                    ));
                    return Ok(());
                }
            }
            let advice = "name a file, or select one with --secret-file if you have saved its secret";
            return Err(several_clusters(&recovery.copies, &clusters, advice));
        }
        let mut candidates = Vec::new();
        for cluster in &clusters {
            recovery.cluster = *cluster;
            if recovery.secret_mismatch().await.is_some() {
                progress.note(&format!("skipping the cluster {cluster:08x}: it has another backup secret"));
            } else {
                candidates.push(*cluster);
            }
        }

        match candidates[..] {
            [only] => {
                recovery.cluster = only;
                Ok(())
            }
            [] => {
                let advice = "the secret fits none, so pass another with --secret-file";
                Err(several_clusters(&recovery.copies, &clusters, advice))
            }
            _ => {
                let advice = "the secret does not tell them apart, so choose with --history, or name a file";
                Err(several_clusters(&recovery.copies, &candidates, advice))
            }
        }
    }
}

fn several_clusters(copies: &Copies, clusters: &[u32], advice: &str) -> anyhow::Error {
    let newest = clusters.iter().filter_map(|cluster| copies.names(*cluster).last().map(ToString::to_string));
    let text = format!(
        "{} holds backups of several clusters; {advice}. A named file is restored with the changes since only if you \
         add `--to latest`. The newest: {}",
        copies.describe(),
        newest.collect::<Vec<_>>().join(", ")
    );
    exit::with(Exit::Conflict, text)
}

/// Prints what the operator should know about a state that was recovered.
pub(crate) fn print_warnings(recovery: &Recovery<'_>, recovered: &Recovered, progress: &Progress) {
    for warning in recovery.damage_warnings().iter().chain(&recovered.warnings) {
        progress.note(&format!("warning: {warning}"));
    }
}
