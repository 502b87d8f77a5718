//! Settings with the names, defaults and meaning of kube-apiserver's flags: as flags of `pintle server`, and in its file under `security`.
//!
//! Always holds: a flag goes over the file. What a setting means is said in docs/operate/security.md.

use std::path::PathBuf;

use anyhow::{Context, Result};
use pintle_apiserver::audit::{Audit, Keep};
use pintle_apiserver::authn::outside::Outside;
use pintle_apiserver::encryption::Encryption;
use pintle_base::task::Group;
use serde::{Deserialize, Serialize};

/// What the settings say, in force.
pub struct Guards {
    pub encryption: Encryption,
    pub outside: Outside,
    pub audit: Audit,
}

#[derive(clap::Args, Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[command(next_help_heading = "Security, with the flags of kube-apiserver")]
pub struct Security {
    /// File that says what is encrypted in the store, and with which keys
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_provider_config: Option<PathBuf>,
    /// Follow changes of that file
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_provider_config_automatic_reload: Option<bool>,
    /// File that says what is recorded of which requests
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_policy_file: Option<PathBuf>,
    /// File that audit events are written to; - for standard output
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_path: Option<PathBuf>,
    /// Days that full audit logs are kept
    #[arg(long, value_name = "DAYS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_maxage: Option<u32>,
    /// Full audit logs that are kept
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_maxbackup: Option<u32>,
    /// Size at which the audit log is full
    #[arg(long, value_name = "MB")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_maxsize: Option<u32>,
    /// Compress full audit logs
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_compress: Option<bool>,
    /// json or legacy
    #[arg(long, value_name = "FORMAT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_format: Option<String>,
    /// Whether requests wait for the audit log: blocking, blocking-strict or batch
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_mode: Option<String>,
    /// Events that may wait for the audit log
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_batch_buffer_size: Option<usize>,
    /// Limit the size of events in the audit log
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_truncate_enabled: Option<bool>,
    /// Largest event in the audit log
    #[arg(long, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_truncate_max_event_size: Option<usize>,
    /// Kubeconfig of a server that audit events are sent to
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_config_file: Option<PathBuf>,
    /// First pause after the audit webhook has failed
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_initial_backoff: Option<String>,
    /// Whether requests wait for the audit webhook: batch, blocking or blocking-strict
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_mode: Option<String>,
    /// Events that may wait for the audit webhook
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_buffer_size: Option<usize>,
    /// Events sent to the audit webhook at once
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_max_size: Option<usize>,
    /// Longest time in which events for the audit webhook are gathered
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_max_wait: Option<String>,
    /// Limit how often the audit webhook is called
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_throttle_enable: Option<bool>,
    /// Calls of the audit webhook a second
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_throttle_qps: Option<f64>,
    /// Calls of the audit webhook at once, after a rest
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_throttle_burst: Option<usize>,
    /// Limit the size of events for the audit webhook
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_truncate_enabled: Option<bool>,
    /// Largest list of events for the audit webhook
    #[arg(long, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_truncate_max_batch_size: Option<usize>,
    /// Largest event for the audit webhook
    #[arg(long, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_truncate_max_event_size: Option<usize>,
    /// File that names issuers of tokens, and who may come without one
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_config: Option<PathBuf>,
    /// Whether requests may come without credentials
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    anonymous_auth: Option<bool>,
    /// Issuer whose tokens are accepted
    #[arg(long, value_name = "URL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_issuer_url: Option<String>,
    /// Audience that its tokens must have
    #[arg(long, value_name = "ID")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_client_id: Option<String>,
    /// Authorities that vouch for the issuer
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_ca_file: Option<PathBuf>,
    /// Claim that is the user's name
    #[arg(long, value_name = "CLAIM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_username_claim: Option<String>,
    /// What stands before it; - for nothing
    #[arg(long, value_name = "TEXT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_username_prefix: Option<String>,
    /// Claim that holds the user's groups
    #[arg(long, value_name = "CLAIM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_groups_claim: Option<String>,
    /// What stands before them
    #[arg(long, value_name = "TEXT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_groups_prefix: Option<String>,
    /// Algorithms by which tokens may be signed
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_signing_algs: Option<Vec<String>>,
    /// Claim that tokens must have; repeat for each
    #[arg(long, value_name = "CLAIM=VALUE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_required_claim: Option<Vec<String>>,
    /// Kubeconfig of a server that is asked whose a token is
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// Version of the TokenReviews it gets
    #[arg(long, value_name = "VERSION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_token_webhook_version: Option<String>,
    /// Time for which its answers are kept
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_token_webhook_cache_ttl: Option<String>,
}

impl Security {
    /// These settings where they say something, else those of `file`.
    pub fn over(&self, file: &Self) -> Result<Self> {
        let mut merged = serde_json::to_value(file)?;
        if let (Some(merged), serde_json::Value::Object(flags)) = (merged.as_object_mut(), serde_json::to_value(self)?)
        {
            merged.extend(flags);
        }
        Ok(serde_json::from_value(merged)?)
    }

    /// True if nothing is set.
    pub fn is_silent(&self) -> bool {
        serde_json::to_value(self).is_ok_and(|settings| settings.as_object().is_some_and(serde_json::Map::is_empty))
    }

    /// Brings the settings into force. `own` is the issuer of the cluster's tokens; `keep` takes audit events.
    pub async fn start(&self, own: &str, keep: Option<Keep>, group: &Group) -> Result<Guards> {
        let encryption = match &self.encryption_provider_config {
            Some(path) => {
                let reload = self.encryption_provider_config_automatic_reload.unwrap_or(false);
                Encryption::load(path, reload, group).await.context("encryption-provider-config")?
            }
            None => Encryption::default(),
        };
        // Those who act on the others know them by the same names.
        let settings = serde_json::to_value(self)?;
        let outside =
            Outside::start(&serde_json::from_value(settings.clone())?, own, group).context("authentication")?;
        let audit = Audit::start_keeping(&serde_json::from_value(settings)?, keep, group).context("audit")?;
        Ok(Guards { encryption, outside, audit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_goes_over_the_file() {
        let file: Security =
            crate::yaml::settings("encryption-provider-config: a\nencryption-provider-config-automatic-reload: true")
                .expect("settings");
        let flags = Security { encryption_provider_config: Some("b".into()), ..Security::default() };
        let both = flags.over(&file).expect("merged");
        assert_eq!(both.encryption_provider_config, Some("b".into()));
        assert_eq!(both.encryption_provider_config_automatic_reload, Some(true));
    }
}
