//! The flags that locate backups, and their secret, without a running cluster.

use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use pintle_backup::name::BackupName;
use pintle_backup::{Secret, Target, archive};
use pintle_base::text;
use pintle_cluster::blocking::blocking;
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::history;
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

    fn given_secret(&self) -> Result<Option<Secret>> {
        let given = match &self.secret_file {
            Some(path) => Some(text::read(path).with_context(|| format!("read {}", path.display()))?),
            None => std::env::var(SECRET_VARIABLE).ok().filter(|text| !text.is_empty()),
        };
        let Some(given) = given else { return Ok(None) };
        given.parse::<Secret>().map(Some).map_err(|error| exit::with(Exit::Usage, format!("{error}")))
    }
}

impl Source {
    /// The name of the file, or of the newest backup that was complete at `time`; and its path, after a download.
    pub(crate) async fn fetch(
        &self,
        time: Timestamp,
        reading: &SourceArgs,
        scratch: &Scratch,
        progress: &Progress,
    ) -> Result<(String, PathBuf)> {
        let name = match &self.file {
            Some(name) => name.clone(),
            None => {
                let newest = history::newest_of_each_cluster(&self.target).await?;
                let mut cluster = None;
                if newest.len() > 1 {
                    cluster = Some(self.cluster_of(reading, &newest, scratch, progress).await?);
                }
                history::choose(&self.target, time, cluster).await?.to_string()
            }
        };

        let path = self.download("source", &name, scratch, progress).await?;
        Ok((name, path))
    }

    /// The one cluster whose backup in `newest` opens with the given secret.
    async fn cluster_of(
        &self,
        reading: &SourceArgs,
        newest: &[BackupName],
        scratch: &Scratch,
        progress: &Progress,
    ) -> Result<u32> {
        // Not this machine's own secret: after a reinstallation, that is the one of the new, empty cluster.
        let Some(secret) = reading.given_secret()? else {
            return Err(
                self.ambiguous("name a file, or select one with --secret-file if you have saved its secret", newest)
            );
        };

        let mut candidates = Vec::new();
        for name in newest {
            let path = self.download("candidate", &name.to_string(), scratch, progress).await?;
            let secret = secret.clone();
            if blocking(move || Ok(has_other_secret(&path, &secret))).await? {
                progress.note(&format!("skipping the cluster of {name}: it has another backup secret"));
            } else {
                candidates.push(name.clone());
            }
        }

        match &candidates[..] {
            [only] => Ok(only.origin.cluster),
            [] => Err(self.ambiguous("the secret fits none, so pass another with --secret-file", newest)),
            _ => Err(self.ambiguous("the secret does not tell them apart, so name a file", &candidates)),
        }
    }

    fn ambiguous(&self, advice: &str, newest: &[BackupName]) -> anyhow::Error {
        let names: Vec<String> = newest.iter().map(ToString::to_string).collect();
        let text = format!(
            "{} holds backups of several clusters; {advice}. A named file is restored with the changes since only if \
             you add `--to latest`. The newest: {}",
            self.target,
            names.join(", ")
        );
        exit::with(Exit::Conflict, text)
    }

    async fn download(
        &self,
        step: &'static str,
        name: &str,
        scratch: &Scratch,
        progress: &Progress,
    ) -> Result<PathBuf> {
        let step = progress.begin(step);
        let report = |bytes| progress.waiting(&step, &megabytes(bytes));
        let path = self.target.fetch(name, &scratch.join("download"), &report).await;
        let path = path.with_context(|| format!("fetch {name} from {}", self.target))?;
        progress.done(step, name);
        Ok(path)
    }
}

/// Whether the backup was encrypted with another secret. An unreadable or truncated file does not prove that.
fn has_other_secret(path: &Path, secret: &Secret) -> bool {
    let Ok(file) = File::open(path) else { return false };
    archive::Reader::new(BufReader::new(file), secret).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}
