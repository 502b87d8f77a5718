//! The protections that an installed machine lacks, each with its fix. They never fail `pintle check`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_api::ingress::class_options::AUTH_URL_POLICY;
use pintle_apiserver::types::MASTERS;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::view::encrypts_secrets;
use pintle_common::kubeconfig_file::{self, ADMIN_KUBECONFIG};
use pintle_common::pki::{self, Authority};

use crate::agent::AgentConfig;
use crate::install::client::Client;
use crate::install::{Installation, config_path};
use crate::server::ServerConfig;

/// Loading the encryption configuration may call a KMS plugin.
const ENCRYPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The servers may be stopped.
const API_TIMEOUT: Duration = Duration::from_secs(3);

/// The topic of a check, and what is lacking, if anything.
type Advice = (&'static str, Result<Option<&'static str>>);

/// The section that `pintle check` prints. It is empty before the installation.
pub(super) async fn report(installed: &Installation) -> String {
    let mut advice = Vec::new();
    if let Some(server) = &installed.server {
        advice.extend(of_server(server).await);
    }
    if let Some(agent) = &installed.agent {
        advice.extend(of_agent(agent));
    }
    if advice.is_empty() {
        return String::new();
    }

    let mut text = "\nSecurity (docs/security/hardening.md):\n".to_owned();
    for (topic, lack) in advice {
        text += &match lack {
            Ok(None) => format!("  ✓ {topic}\n"),
            Ok(Some(lack)) => format!("  ! {topic}: {lack}\n"),
            Err(error) => format!("  ! {topic}: unknown: {error:#}\n"),
        };
    }
    text
}

async fn of_server(config: &ServerConfig) -> Vec<Advice> {
    let store = unless(
        config.security.trusted_ca_file.is_some(),
        "system:masters can write to the store, past admission and audit; set `trusted-ca-file` under `security` in server.yaml",
    );
    vec![
        ("encryption of Secrets", encryption(config).await),
        ("audit log", audit(config)),
        ("auth-url", auth_url(config).await),
        ("Pod Security", pod_security(config)),
        ("administrator", administrator(config, &config_path(ADMIN_KUBECONFIG))),
        ("store CA", Ok(store)),
    ]
}

fn of_agent(config: &AgentConfig) -> [Advice; 2] {
    let seccomp = unless(
        config.seccomp_default,
        "containers may use every system call; set `seccomp-default: true` in agent.yaml",
    );
    let has_pid_limit = config.pod_pids_limit.is_some_and(|limit| limit > 0);
    let pids =
        unless(has_pid_limit, "one pod can use up the node's process IDs; set `pod-pids-limit: 4096` in agent.yaml");
    [("seccomp", Ok(seccomp)), ("PID limit", Ok(pids))]
}

async fn encryption(config: &ServerConfig) -> Result<Option<&'static str>> {
    let group = Group::new("check");
    let loaded = clock::timeout(ENCRYPTION_TIMEOUT, config.security.encryption(&group)).await;
    let encryption = loaded.context("the KMS plugin does not respond")??;
    encryption.set_rotated_keys(&Authority::load(&config.pki_dir)?.keyring.encryption)?;

    let lack = match config.security.encryption_provider_config {
        Some(_) => "they are written in plain text; list a key for `secrets` first in encryption-provider-config",
        None => "they are stored in plain text; run `pintle rotate encryption-key`",
    };
    Ok(unless(encrypts_secrets(&encryption.fingerprints()), lack))
}

fn audit(config: &ServerConfig) -> Result<Option<&'static str>> {
    if !config.audits() {
        return Ok(Some("no request is recorded; set `default-audit: true` in server.yaml"));
    }
    let is_kept = config.records()?.audit_bytes > 0 || config.security.exports_audit();
    Ok(unless(is_kept, "events are discarded; remove `audit-size: 0` under `records` in server.yaml"))
}

async fn auth_url(config: &ServerConfig) -> Result<Option<&'static str>> {
    let group = Group::new("check");
    let client = Client::administrator(&Authority::load(&config.pki_dir)?, &config.api_addresses(), &group)?;
    let class = clock::timeout(API_TIMEOUT, client.object("/apis/networking.k8s.io/v1/ingressclasses/pintle")).await;
    group.token().cancel();

    let class = class.ok().context("no server responds; see `pintle status`")??;
    Ok(unless(
        class.is_none_or(|class| class["metadata"]["annotations"][AUTH_URL_POLICY] == "Enforce"),
        "an Ingress may call any address; read docs/security/ingress.md, and run `kubectl annotate --overwrite \
         ingressclass pintle pintle.io/auth-url-policy=Enforce`",
    ))
}

fn pod_security(config: &ServerConfig) -> Result<Option<&'static str>> {
    Ok(unless(
        config.admission_plugins()?.configured.enforces_pod_security(),
        "namespaces without labels admit privileged pods; set a default level with `admission-control-config-file` in server.yaml",
    ))
}

fn administrator(config: &ServerConfig, kubeconfig: &Path) -> Result<Option<&'static str>> {
    if !config.restrict_admin_kubeconfig {
        return Ok(Some(
            "admin.kubeconfig bypasses authorization; set `restrict-admin-kubeconfig: true` in server.yaml",
        ));
    }
    let certificates = kubeconfig_file::client_certificates(kubeconfig);
    anyhow::ensure!(!certificates.is_empty() || !kubeconfig.exists(), "{ADMIN_KUBECONFIG} has no readable certificate");

    let is_restricted = certificates.iter().flat_map(pki::organizations).all(|group| group != MASTERS);
    Ok(unless(
        is_restricted,
        "admin.kubeconfig is still in system:masters; restart the servers, and run `pintle renew --for 0` on each",
    ))
}

fn unless(is_protected: bool, lack: &'static str) -> Option<&'static str> {
    (!is_protected).then_some(lack)
}
