//! Security settings with the names, defaults and meaning of kube-apiserver's flags. They are flags of `pintle server`,
//! and keys under `security` in its configuration file.
//!
//! A flag overrides the file. docs/security/hardening.md leads to the settings.

use std::path::PathBuf;

use anyhow::{Context, Result};
use pintle_apiserver::auth::audit::{Audit, Sink};
use pintle_apiserver::auth::authn::external::ExternalAuthenticator;
use pintle_apiserver::auth::authz::Authorizers;
use pintle_apiserver::storage::encryption::Encryption;
use pintle_base::task::Group;
use pintle_common::listener_tls;
use pintle_common::pki::Authority;
use serde::{Deserialize, Serialize};

use super::store_ca::StoreCa;
use crate::cipher_suites;

/// The running encryption, authentication, authorization and audit components.
pub struct Guards {
    pub encryption: Encryption,
    pub outside: ExternalAuthenticator,
    pub authorizers: Authorizers,
    pub audit: Audit,
}

#[derive(clap::Args, Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[command(next_help_heading = "Security, with the flags of kube-apiserver")]
pub struct Security {
    /// EncryptionConfiguration file: which resources are encrypted at rest, and with which keys
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) encryption_provider_config: Option<PathBuf>,
    /// Reload the encryption configuration when the file changes
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_provider_config_automatic_reload: Option<bool>,
    /// Audit policy file: which requests are recorded, and in how much detail
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) audit_policy_file: Option<PathBuf>,
    /// File that audit events are written to; - for standard output
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_path: Option<PathBuf>,
    /// Days to retain rotated audit logs
    #[arg(long, value_name = "DAYS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_maxage: Option<u32>,
    /// Number of rotated audit logs to retain
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_maxbackup: Option<u32>,
    /// Size at which the audit log is rotated
    #[arg(long, value_name = "MB")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_maxsize: Option<u32>,
    /// Compress rotated audit logs
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_compress: Option<bool>,
    /// Format of the audit log: json or legacy
    #[arg(long, value_name = "FORMAT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_format: Option<String>,
    /// Whether requests wait for the audit log: blocking, blocking-strict or batch
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_mode: Option<String>,
    /// Number of events that can be buffered for the audit log
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_batch_buffer_size: Option<usize>,
    /// Limit the size of events in the audit log
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_truncate_enabled: Option<bool>,
    /// Maximum size of an event in the audit log
    #[arg(long, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_log_truncate_max_event_size: Option<usize>,
    /// Kubeconfig of the webhook that audit events are sent to
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Delay before the first retry of a failed audit webhook request
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_initial_backoff: Option<String>,
    /// Whether requests wait for the audit webhook: batch, blocking or blocking-strict
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_mode: Option<String>,
    /// Number of events that can be buffered for the audit webhook
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_buffer_size: Option<usize>,
    /// Maximum number of events in one batch for the audit webhook
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_max_size: Option<usize>,
    /// Maximum time to wait for a batch for the audit webhook to fill
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_max_wait: Option<String>,
    /// Limit how often the audit webhook is called
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_throttle_enable: Option<bool>,
    /// Maximum average number of audit webhook requests per second
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_throttle_qps: Option<f64>,
    /// Maximum burst of audit webhook requests
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_batch_throttle_burst: Option<usize>,
    /// Limit the size of events for the audit webhook
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_truncate_enabled: Option<bool>,
    /// Maximum size of a batch for the audit webhook
    #[arg(long, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_truncate_max_batch_size: Option<usize>,
    /// Maximum size of an event for the audit webhook
    #[arg(long, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    audit_webhook_truncate_max_event_size: Option<usize>,
    /// AuthenticationConfiguration file: JWT issuers and anonymous access
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_config: Option<PathBuf>,
    /// Allow requests without credentials
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    anonymous_auth: Option<bool>,
    /// URL of the OIDC issuer whose tokens are accepted
    #[arg(long, value_name = "URL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_issuer_url: Option<String>,
    /// Client ID that OIDC tokens must have as their audience
    #[arg(long, value_name = "ID")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_client_id: Option<String>,
    /// CA bundle that verifies the OIDC issuer's certificate
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_ca_file: Option<PathBuf>,
    /// JWT claim to use as the user name
    #[arg(long, value_name = "CLAIM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_username_claim: Option<String>,
    /// Prefix for OIDC user names; - for none
    #[arg(long, value_name = "TEXT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_username_prefix: Option<String>,
    /// JWT claim that holds the user's groups
    #[arg(long, value_name = "CLAIM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_groups_claim: Option<String>,
    /// Prefix for OIDC group names
    #[arg(long, value_name = "TEXT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_groups_prefix: Option<String>,
    /// Accepted signing algorithms of OIDC tokens
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_signing_algs: Option<Vec<String>>,
    /// JWT claim and value that OIDC tokens must have; can be repeated
    #[arg(long, value_name = "CLAIM=VALUE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc_required_claim: Option<Vec<String>>,
    /// Kubeconfig of the webhook that authenticates bearer tokens
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// API version of the TokenReviews sent to the token webhook
    #[arg(long, value_name = "VERSION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_token_webhook_version: Option<String>,
    /// How long responses of the token webhook are cached
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_token_webhook_cache_ttl: Option<String>,
    /// AuthorizationConfiguration file: the order of Node, RBAC and webhooks
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_config: Option<PathBuf>,
    /// Authorizers in order: Node, RBAC, and optionally Webhook
    #[arg(long, value_name = "MODES", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_mode: Option<Vec<String>>,
    /// Kubeconfig of the webhook that authorizes requests
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_webhook_config_file: Option<PathBuf>,
    /// API version of the SubjectAccessReviews sent to the authorization webhook
    #[arg(long, value_name = "VERSION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_webhook_version: Option<String>,
    /// How long responses of the authorization webhook that allow a request are cached
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_webhook_cache_authorized_ttl: Option<String>,
    /// How long other responses of the authorization webhook are cached
    #[arg(long, value_name = "DURATION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_webhook_cache_unauthorized_ttl: Option<String>,
    /// Oldest TLS version on all ports: VersionTLS12 or VersionTLS13
    #[arg(long, value_name = "VERSION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_min_version: Option<String>,
    /// Allowed TLS 1.2 cipher suites on all ports, by Go's names
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_cipher_suites: Option<Vec<String>>,
    /// CA of the store's clients, as in etcd; system:masters is then refused at the store's port
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trusted_ca_file: Option<PathBuf>,
}

impl Security {
    /// Overlays these settings on those of `file`.
    pub fn over(&self, file: &Self) -> Result<Self> {
        let mut merged = serde_json::to_value(file)?;
        if let (Some(merged), serde_json::Value::Object(flags)) = (merged.as_object_mut(), serde_json::to_value(self)?)
        {
            merged.extend(flags);
        }
        Ok(serde_json::from_value(merged)?)
    }

    /// True if nothing is set.
    pub fn is_empty(&self) -> bool {
        serde_json::to_value(self).is_ok_and(|settings| settings.as_object().is_some_and(serde_json::Map::is_empty))
    }

    /// Whether audit events go to a file or a webhook.
    pub fn exports_audit(&self) -> bool {
        self.audit_log_path.is_some() || self.audit_webhook_config_file.is_some()
    }

    /// Loads `encryption-provider-config`, if it is set.
    pub async fn encryption(&self, group: &Group) -> Result<Encryption> {
        let Some(path) = &self.encryption_provider_config else { return Ok(Encryption::default()) };
        let reload = self.encryption_provider_config_automatic_reload.unwrap_or(false);
        Encryption::load(path, reload, group).await.context("encryption-provider-config")
    }

    /// Applies the TLS settings to all listeners of this process. Called before the first one is built.
    pub fn restrict_tls(&self) -> Result<()> {
        let names = self.tls_cipher_suites.as_deref().unwrap_or_default();
        listener_tls::restrict(&cipher_suites::of_server(self.tls_min_version.as_deref(), names)?)
    }

    pub(super) fn store_ca(&self, cluster: &Authority) -> Result<Option<StoreCa>> {
        self.trusted_ca_file.as_ref().map(|path| StoreCa::load(path, cluster)).transpose().context("trusted-ca-file")
    }

    /// Starts the [`Guards`]. `own` is the issuer of the cluster's tokens, and `sink` receives audit events.
    pub async fn start(&self, own: &str, default_audit: bool, sink: Option<Sink>, group: &Group) -> Result<Guards> {
        let encryption = self.encryption(group).await?;
        // The API server's modules deserialize their settings under the same names.
        let settings = serde_json::to_value(self)?;
        let outside = ExternalAuthenticator::start(&serde_json::from_value(settings.clone())?, own, group)
            .context("authentication")?;
        let authorizers = Authorizers::start(&serde_json::from_value(settings.clone())?, group)
            .map_err(anyhow::Error::msg)
            .context("authorization")?;

        let start_audit = if default_audit { Audit::start_with_default_policy } else { Audit::start_with_sink };
        let audit = start_audit(&serde_json::from_value(settings)?, sink, group).context("audit")?;
        Ok(Guards { encryption, outside, authorizers, audit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_goes_over_the_file() {
        let file: Security = pintle_common::yaml::settings(
            "encryption-provider-config: a\nencryption-provider-config-automatic-reload: true",
        )
        .expect("settings");
        let flags = Security { encryption_provider_config: Some("b".into()), ..Security::default() };
        let both = flags.over(&file).expect("merged");
        assert_eq!(both.encryption_provider_config, Some("b".into()));
        assert_eq!(both.encryption_provider_config_automatic_reload, Some(true));
    }
}
