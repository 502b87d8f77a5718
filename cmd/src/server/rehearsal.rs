//! The settings of a rehearsal: a restored copy of a cluster that touches nothing outside itself.
//!
//! Invariant: a setting is forbidden unless it is listed here, so a new one cannot reach outside by oversight.

use anyhow::{Result, bail};
use serde_json::{Map, Value, json};

use super::ServerConfig;

/// The settings that name nothing outside the server's machine and its fellow servers.
const HARMLESS: [&str; 31] = [
    "rehearsal",
    "name",
    "data-dir",
    "pki-dir",
    "listen-api",
    "listen-client",
    "listen-peer",
    "tls-names",
    "members",
    "join",
    "manifests-dir",
    "service-cidr",
    "cluster-cidr",
    "cluster-domain",
    "external-ip-ranges",
    "load-balancers",
    // Only nodes announce these addresses.
    "load-balancer-pool",
    "records",
    "confirm-upgrade-after",
    "controllers",
    "disable-scheduler",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "admission-control-config-file",
    "default-audit",
    "restrict-admin-kubeconfig",
    "node-grace-seconds",
    "corrupt-check-seconds",
    "heartbeat-ms",
    "election-min-ms",
    "election-max-ms",
];
const TOLERATIONS: [&str; 2] = ["default-not-ready-toleration-seconds", "default-unreachable-toleration-seconds"];

/// The sections of which only these keys are harmless.
const SECTIONS: [(&str, &[&str]); 3] = [
    ("alerts", &["after", "backup-age", "workloads"]),
    ("backup", &["interval", "keep", "history", "history-size", "keep-volumes", "verify-interval"]),
    (
        "security",
        &[
            "encryption-provider-config",
            "encryption-provider-config-automatic-reload",
            "anonymous-auth",
            "tls-min-version",
            "tls-cipher-suites",
        ],
    ),
];

/// No webhook can be reached, and one with the failure policy `Fail` would reject all writes.
const WEBHOOK_PLUGINS: [&str; 2] = ["MutatingAdmissionWebhook", "ValidatingAdmissionWebhook"];

/// Isolates the process if it serves a rehearsal. Called before anything starts.
pub(super) fn isolate(config: &ServerConfig) {
    if config.rehearsal {
        pintle_apiserver::isolation::enable();
        tracing::warn!("this server is part of a rehearsal: it connects to nothing outside it, and admits no nodes");
    }
}

/// Refuses a rehearsal with a setting that reaches outside.
pub(super) fn check(config: &ServerConfig) -> Result<()> {
    if !config.rehearsal {
        return Ok(());
    }
    let Value::Object(mut settings) = serde_json::to_value(config)? else { bail!("the settings are no mapping") };
    let outward = remove_outward(&mut settings)?;
    if !outward.is_empty() {
        bail!("a rehearsal touches nothing outside itself; remove {}", outward.join(", "));
    }
    Ok(())
}

/// Turns the shared settings of a cluster into those of its rehearsal. Returns the ones that it has left out.
pub(crate) fn confine(settings: &mut Value) -> Result<Vec<String>> {
    let Value::Object(settings) = settings else { bail!("the cluster's settings are no mapping") };
    let left_out = remove_outward(settings)?;
    settings.insert("rehearsal".to_owned(), json!(true));

    // That file may have been what turned anonymous access off.
    if left_out.iter().any(|key| key == "security.authentication-config") {
        settings["security"]["anonymous-auth"] = json!(false);
    }

    if let Some(Value::Array(enabled)) = settings.get_mut("enable-admission-plugins") {
        enabled.retain(|plugin| WEBHOOK_PLUGINS.iter().all(|webhook| plugin != webhook));
    }
    if let Value::Array(disabled) = settings.entry("disable-admission-plugins").or_insert(json!([])) {
        for plugin in WEBHOOK_PLUGINS.map(Value::from) {
            if !disabled.contains(&plugin) {
                disabled.push(plugin);
            }
        }
    }
    Ok(left_out)
}

/// Removes all but the harmless settings. Returns the names of those that had another value than their default.
fn remove_outward(settings: &mut Map<String, Value>) -> Result<Vec<String>> {
    let defaults = serde_json::to_value(ServerConfig::default())?;
    let mut removed = Vec::new();
    settings.retain(|key, value| {
        if HARMLESS.contains(&key.as_str()) || TOLERATIONS.contains(&key.as_str()) {
            return true;
        }
        if let (Some((_, harmless)), Value::Object(section)) =
            (SECTIONS.iter().find(|(name, _)| name == key), &mut *value)
        {
            let is_harmless = |inner: &str| harmless.contains(&inner);
            let outward = section.iter().filter(|(inner, value)| !is_harmless(inner) && !value.is_null());
            removed.extend(outward.map(|(inner, _)| format!("{key}.{inner}")));
            section.retain(|inner, _| is_harmless(inner));
            return true;
        }
        if *value != defaults[key] {
            removed.push(key.clone());
        }
        false
    });
    removed.sort();
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTWARD: [(&str, &str); 12] = [
        ("acme", "acme: {agree-to-terms: true}"),
        ("alerts.webhook", "alerts: {webhook: 'https://example.test/', after: 1m}"),
        ("api-address", "api-address: 192.0.2.100"),
        ("backup.directory", "backup: {directory: /mnt/shared}"),
        ("backup.s3", "backup: {s3: {url: 's3://backups/prod'}, keep: 3}"),
        ("export", "export: {metrics: {url: 'https://example.test/'}}"),
        ("fencing", "fencing: true"),
        ("scheduler-config", "scheduler-config: /with/extenders"),
        ("security.audit-log-path", "security: {audit-log-path: /mnt/audit}"),
        ("security.audit-webhook-config-file", "security: {audit-webhook-config-file: /file}"),
        ("security.authentication-config", "security: {authentication-config: /file}"),
        ("security.oidc-issuer-url", "security: {oidc-issuer-url: 'https://example.test/'}"),
    ];

    fn parse(text: &str) -> ServerConfig {
        pintle_common::yaml::settings(text).expect(text)
    }

    fn confined(text: &str) -> (ServerConfig, Vec<String>) {
        let mut settings = serde_json::to_value(parse(text)).expect("JSON");
        let left_out = confine(&mut settings).expect("confined");
        (serde_json::from_value(settings).expect("a configuration"), left_out)
    }

    #[test]
    fn outward_setting_is_left_out_of_a_rehearsal_and_refused_if_it_is_added() {
        for (key, text) in OUTWARD {
            let (config, left_out) = confined(text);
            assert_eq!(left_out, [key]);
            assert!(config.rehearsal && check(&config).is_ok(), "{key}");

            assert!(check(&parse(text)).is_ok(), "{key}");
            let refusal = check(&parse(&format!("{text}\nrehearsal: true"))).expect_err(key).to_string();
            assert!(refusal.ends_with(&format!("remove {key}")), "{refusal}");
        }
    }

    #[test]
    fn rehearsal_keeps_what_it_needs_to_read_the_data() {
        let (config, left_out) = confined(
            "{service-cidr: 10.43.0.0/16, disable-admission-plugins: [ValidatingAdmissionWebhook], \
             security: {encryption-provider-config: /keys, authentication-config: /file}}",
        );
        assert_eq!(left_out, ["security.authentication-config"]);
        assert_eq!(config.service_cidr, "10.43.0.0/16");
        assert_eq!(config.disable_admission_plugins, ["ValidatingAdmissionWebhook", "MutatingAdmissionWebhook"]);
        assert_eq!(json!(config.security), json!({"encryption-provider-config": "/keys", "anonymous-auth": false}));
    }

    #[test]
    fn setting_of_a_later_release_is_left_out() {
        let mut settings = json!({"mirror-to": "https://example.test/", "backup": {"second-bucket": "s3://b"}});
        assert_eq!(confine(&mut settings).expect("confined"), ["backup.second-bucket", "mirror-to"]);
    }
}
