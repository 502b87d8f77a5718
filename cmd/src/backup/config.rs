//! The `backup` section of a server's configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pintle_backup::{Bucket, Credentials, Target};
use pintle_base::text;
use pintle_cluster::backup::{Owner, Settings};
use pintle_cluster::verify::service;
use pintle_common::pki;
use serde::{Deserialize, Serialize};

use crate::bundle;
use crate::server::ServerConfig;
use crate::units::{self, Amount};

const HOUR: Duration = Duration::from_secs(3600);
pub(super) const DEFAULT_REGION: &str = "us-east-1";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct BackupConfig {
    /// Where this server writes its backups. Default: `backups` in `data-dir`.
    #[serde(skip_serializing_if = "Option::is_none")]
    directory: Option<PathBuf>,
    /// Time between scheduled backups; 0 turns off all automatic backups and the change history. Default: `12h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    interval: Option<Amount>,
    /// How many backups of each kind a server retains. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    keep: Option<usize>,
    /// How far back a point-in-time restore can go; 0 records no changes. Default: `24h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<Amount>,
    /// Disk space for recorded changes. Default: `2Gi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_size: Option<Amount>,
    /// Whether nodes keep deleted volumes of the class `local` for `history`, as space permits. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_volumes: Option<bool>,
    /// Time between a server's test restores of the backups; 0 for none. Default: `24h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    verify_interval: Option<Amount>,
    /// An S3 bucket that gets a copy of backups and recorded changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    s3: Option<S3Config>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct S3Config {
    /// The bucket and an optional prefix, such as `s3://backups/prod`.
    pub(super) url: String,
    /// The URL of an S3-compatible server. Default: AWS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) endpoint: Option<String>,
    /// The region of the bucket. Default: `us-east-1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) region: Option<String>,
    /// A file with the access keys, which is read again before each request. Default: the server's environment variables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) credentials_file: Option<PathBuf>,
    /// The CA of the endpoint's certificate. Default: the CAs that the machine trusts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ca_file: Option<PathBuf>,
}

impl BackupConfig {
    /// Validates the section, and applies the defaults.
    pub(crate) fn settings(&self, data_dir: &Path) -> Result<Settings> {
        let interval = self.interval()?;
        let history = time("backup: history", &self.history, if interval.is_zero() { interval } else { 24 * HOUR })?;
        let size = self.history_size.as_ref().map(|size| units::size("backup: history-size", size, 64 << 20));
        let history_bytes = size.transpose()?.unwrap_or(2 << 30);
        let keep = self.keep.unwrap_or(10);
        ensure!(keep > 0, "backup: keep is 0; to take no backups, set interval to 0");
        ensure!(interval.is_zero() || interval.as_secs() >= 2, "backup: interval is less than 2s");
        ensure!(!interval.is_zero() || history.is_zero(), "backup: history needs scheduled backups, and interval is 0");
        let has_history = !history.is_zero() && history_bytes > 0;
        ensure!(has_history || self.keep_volumes != Some(true), "backup: keep-volumes needs a history, and that is 0");
        self.verify_interval()?;
        Ok(Settings {
            version: crate::VERSION,
            directory: self.directory(data_dir),
            bucket: self.s3.as_ref().map(S3Config::bucket).transpose().context("backup: s3")?,
            interval,
            keep,
            history: if history_bytes == 0 { Duration::ZERO } else { history },
            history_bytes,
        })
    }

    /// The settings of scheduled verifications.
    pub(crate) fn verification(&self, data_dir: &Path) -> Result<service::Options> {
        Ok(service::Options {
            interval: self.verify_interval()?,
            data_dir: data_dir.to_owned(),
            config: serde_json::to_value(self)?,
        })
    }

    fn interval(&self) -> Result<Duration> {
        time("backup: interval", &self.interval, 12 * HOUR)
    }

    fn verify_interval(&self) -> Result<Duration> {
        let is_scheduled = !self.interval()?.is_zero();
        let default = if is_scheduled { 24 * HOUR } else { Duration::ZERO };
        let interval = time("backup: verify-interval", &self.verify_interval, default)?;
        if !interval.is_zero() {
            ensure!(is_scheduled, "backup: verify-interval needs scheduled backups, and interval is 0");
            ensure!(interval.as_secs() >= 2, "backup: verify-interval is less than 2s");
        }
        Ok(interval)
    }

    fn directory(&self, data_dir: &Path) -> PathBuf {
        self.directory.clone().unwrap_or_else(|| data_dir.join("backups"))
    }
}

impl S3Config {
    /// Builds the bucket client, reading the configured files. Without a credentials file, credentials come from the
    /// environment.
    pub(super) fn bucket(&self) -> Result<Bucket> {
        let read = |path: &Path| text::read(path).with_context(|| format!("read {}", path.display()));
        let credentials = match &self.credentials_file {
            Some(path) => Credentials::from_file(&read(path)?).map(|credentials| credentials.following(path)),
            None => Credentials::from_variables(&|name| std::env::var(name).ok()),
        };
        let credentials = credentials.context(
            "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the credentials file, or without one in \
             the environment",
        )?;
        let roots = match (&self.ca_file, &self.endpoint) {
            (Some(path), _) => pki::roots(&read(path)?)?,
            (None, Some(endpoint)) if endpoint.starts_with("http://") => rustls::RootCertStore::empty(),
            (None, _) => pki::system_roots("the S3 CA file")?,
        };
        let tls =
            Arc::new(pintle_wire::tls::external_client_builder().with_root_certificates(roots).with_no_client_auth());
        let region = self.region.as_deref().unwrap_or(DEFAULT_REGION);
        Ok(Bucket::new(&self.url, self.endpoint.as_deref(), region, credentials, tls)?)
    }
}

fn time(key: &str, given: &Option<Amount>, default: Duration) -> Result<Duration> {
    given.as_ref().map_or(Ok(default), |given| units::time(key, given))
}

/// The verification settings of a server.
pub(crate) fn verification(config: &ServerConfig) -> Result<service::Options> {
    config.backup.clone().unwrap_or_default().verification(&config.data_dir)
}

/// The backup settings of a server.
pub(crate) fn settings(config: &ServerConfig) -> Result<Settings> {
    config.backup.clone().unwrap_or_default().settings(&config.data_dir)
}

/// How long nodes keep deleted local volumes.
pub(crate) fn volume_retention(config: &ServerConfig) -> Result<Duration> {
    let is_off = config.backup.as_ref().is_some_and(|backup| backup.keep_volumes == Some(false));
    Ok(if is_off { Duration::ZERO } else { settings(config)?.history })
}

/// As [`Settings::local`], without reading the bucket's credentials.
pub(crate) fn local_target(config: &ServerConfig) -> Target {
    Target::Directory(config.backup.clone().unwrap_or_default().directory(&config.data_dir))
}

/// The server as the owner of its backups.
pub(crate) fn owner(config: &Arc<ServerConfig>) -> Owner {
    let name = config.name.clone();
    let pki_dir = config.pki_dir.clone();
    let config = Arc::clone(config);
    Owner::Server { name, pki_dir, bundle: Arc::new(move || bundle::collect(&config)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(backup: &str) -> Result<Settings> {
        settings(&pintle_common::yaml::settings(&format!("backup: {{{backup}}}"))?)
    }

    #[test]
    fn backups_are_on_by_default_and_settings_without_effect_are_refused() {
        let default = parse("").expect("valid");
        assert_eq!((default.interval, default.history), (12 * HOUR, 24 * HOUR));
        assert!(parse("interval: 0").expect("valid").history.is_zero());
        for (backup, want) in [
            ("keep: 0", "set interval to 0"),
            ("interval: 12", "write a time such as"),
            ("interval: 0, history: 1h", "history needs scheduled backups"),
            ("interval: 0, verify-interval: 1h", "verify-interval needs scheduled backups"),
            ("verify-interval: 1s", "less than 2s"),
            ("s3: {url: 's3://b', credentials-file: /dev/null}", "backup: s3: "),
        ] {
            let error = format!("{:#}", parse(backup).err().expect(backup));
            assert!(error.contains(want), "{error}");
        }
    }
}
