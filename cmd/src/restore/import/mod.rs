//! `pintle import`: makes a pintle cluster of one server from the etcd snapshot and the keys of a kubeadm or k3s
//! cluster.
//!
//! Flow: [`keys`] and [`objects`] → report → a temporary store → [`Destination::install`], as for a restore. Invariant:
//! what cannot be imported is reported before anything is installed, and is left out only on request.

mod crd;
mod keys;
mod objects;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use ipnet::IpNet;
use pintle_apiserver::storage::encryption::Encryption;
use pintle_base::task::Group;
use pintle_cluster::blocking::blocking;
use pintle_cluster::bundle::Bundle;
use pintle_cluster::restore::replica;
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use serde_json::json;

use self::objects::{Converted, Networks};
use super::destination::{Destination, Loaded};
use super::mode::Intent;
use crate::bundle;
use crate::join::NewServerArgs;
use crate::networks;
use crate::server::ServerConfig;

/// Keys that the report names for each reason.
const EXAMPLES: usize = 3;

#[derive(clap::Args)]
pub(crate) struct ImportArgs {
    /// A file of `etcdctl snapshot save` or `k3s etcd-snapshot save`
    snapshot: PathBuf,
    /// The cluster's keys: a copy of /etc/kubernetes/pki, or of /var/lib/rancher/k3s/server/tls
    #[arg(long, value_name = "DIRECTORY")]
    pki: PathBuf,
    /// The file of kube-apiserver's --encryption-provider-config, if the cluster encrypts objects
    #[arg(long, value_name = "FILE")]
    encryption_provider_config: Option<PathBuf>,
    /// Network of the pods [default: from kubeadm's configuration, or k3s's default]
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<String>,
    /// Network of the Services [default: from the cluster's objects]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<String>,
    /// Domain of the cluster DNS [default: from kubeadm's configuration, or cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    cluster_domain: Option<String>,
    /// Leave out the objects that cannot be imported
    #[arg(long)]
    skip_unsupported: bool,
    /// Only report what would be imported
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    machine: NewServerArgs,
}

pub(crate) async fn run(args: ImportArgs) -> Result<()> {
    if args.dry_run {
        let scratch = pintle_cluster::data_dir::Scratch::temporary()?;
        return read(&args, &scratch.join("pki")).await.map(drop);
    }
    let destination = Destination::open(&args.machine, None, Intent::IMPORT).await?;
    let (progress, scratch) = (&destination.progress, &destination.scratch);
    let (bundle, converted) = read(&args, &scratch.join("pki")).await?;
    let (step, snapshot) = (progress.begin("conversion"), scratch.join("snapshot"));
    progress
        .during(&step, replica::patch(&args.snapshot, converted.changes, &scratch.join("replica"), &snapshot))
        .await?;
    progress.done(step, &format!("{} objects", converted.objects));
    destination.install(Loaded { snapshot, bundle: Some(bundle), ..Loaded::default() }).await
}

/// Reads and checks everything, and prints the report. The keys go to `pki_dir`.
async fn read(args: &ImportArgs, pki_dir: &Path) -> Result<(Bundle, Converted)> {
    let keys = keys::copy(&args.pki, pki_dir)?;
    let group = Group::new("import");
    let encryption = match &args.encryption_provider_config {
        Some(path) => Encryption::load(path, false, &group).await.context("--encryption-provider-config")?,
        None => Encryption::default(),
    };
    let file = args.snapshot.clone();
    eprintln!("Reading {} …", file.display());
    let stored = blocking(move || {
        let mut stored = BTreeMap::new();
        let scanned = pintle_store::snapshot::scan(&file, &mut |key, value| {
            match value {
                Some(value) => stored.insert(key, value),
                None => stored.remove(&key),
            };
        });
        scanned.with_context(|| format!("{} is not an intact etcd snapshot", file.display()))?;
        Ok(stored)
    });
    let converted = objects::convert(stored.await?, &encryption).await;
    report(&converted);
    if !converted.refused.is_empty() && !args.skip_unsupported {
        let text = "some objects cannot be imported; fix that, or leave them out with --skip-unsupported";
        return Err(exit::with(Exit::Conflict, text.to_owned()));
    }

    let mut settings = json!({"pki-dir": pki_dir, "tls-names": keys.tls_names});
    settings["security"]["encryption-provider-config"] = json!(args.encryption_provider_config);
    let flags = [
        ("service-cidr", &args.service_cidr, None),
        ("cluster-cidr", &args.cluster_cidr, keys.default_pod_network),
        ("cluster-domain", &args.cluster_domain, None),
    ];
    for (key, flag, default) in flags {
        if let Some(value) = flag.as_deref().or(converted.networks.settings.get(key).map(String::as_str)).or(default) {
            settings[key] = json!(value);
        }
    }
    let config: ServerConfig = serde_json::from_value(settings)?;
    check_networks(&config, &converted.networks)
        .map_err(|error| exit::with(Exit::Usage, plain(&format!("{error:#}"))))?;
    config.shared_settings().iter().for_each(|(key, value)| println!("{key}: {}", plain(value)));
    Ok((bundle::collect(&config)?, converted))
}

fn report(converted: &Converted) {
    println!("{} objects can be imported, {} cannot.", converted.objects, converted.refused.len());
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    converted.refused.iter().for_each(|(key, reason)| by_reason.entry(reason).or_default().push(key));
    for (reason, keys) in by_reason {
        println!("  {}", plain(&format!("{} × {reason}: {}", keys.len(), keys[..keys.len().min(EXAMPLES)].join(", "))));
    }
}

/// Refuses networks that the existing Services and nodes do not fit.
fn check_networks(config: &ServerConfig, found: &Networks) -> Result<()> {
    networks::pairs(&config.cluster_cidr, &config.service_cidr)?;
    let actual = found.api_service_ip.as_deref().context("the snapshot holds no Kubernetes cluster")?;
    let expected = networks::service_address(&config.service_cidr, networks::API_SERVICE)?.to_string();
    let services = &config.service_cidr;
    anyhow::ensure!(
        actual == expected,
        "the Service kubernetes is at {actual}, which does not fit {services}; pass --service-cidr"
    );
    for (node, range) in &found.pod_ranges {
        let fits = range
            .parse()
            .is_ok_and(|range: IpNet| networks::cidrs(&config.cluster_cidr).any(|pods| pods.contains(&range)));
        anyhow::ensure!(
            fits,
            "node {node} has the pod range {range}, outside {}; pass --cluster-cidr",
            config.cluster_cidr
        );
    }
    Ok(())
}
