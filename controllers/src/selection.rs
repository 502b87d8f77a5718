//! The setting `controllers`, with the syntax, names and aliases of kube-controller-manager's `--controllers`. Pure.

/// A controller as the operator names it.
struct Row {
    name: &'static str,
    /// Its older name upstream, or empty.
    alias: &'static str,
    /// The names of its registrations in the runtime.
    parts: &'static [&'static str],
}

const fn row(name: &'static str, alias: &'static str, parts: &'static [&'static str]) -> Row {
    Row { name, alias, parts }
}

pub(crate) const CSR_APPROVER: &str = "certificatesigningrequest-approving-controller";
pub(crate) const CSR_CLEANER: &str = "certificatesigningrequest-cleaner-controller";
pub(crate) const CSR_SIGNER: &str = "certificatesigningrequest-signing-controller";
pub(crate) const GARBAGE_COLLECTOR: &str = "garbage-collector-controller";
const BOOTSTRAP_SIGNER: &str = "bootstrap-signer-controller";
const POLICY_STATUS: &str = "validatingadmissionpolicy-status-controller";

#[rustfmt::skip]
static CONTROLLERS: &[Row] = &[
    row(CSR_APPROVER, "csrapproving", &["certificate-signing"]),
    row(CSR_CLEANER, "csrcleaner", &["certificate-signing"]),
    row(CSR_SIGNER, "csrsigning", &["certificate-signing"]),
    row("clusterrole-aggregation-controller", "clusterrole-aggregation", &["clusterrole-aggregation-controller"]),
    row("cronjob-controller", "cronjob", &["cronjob-controller"]),
    row("daemonset-controller", "daemonset", &["daemonset-controller"]),
    row("deployment-controller", "deployment", &["deployment-controller"]),
    row("device-taint-eviction-controller", "", &["device-taint-eviction-controller", "device-taint-rule-status"]),
    row("disruption-controller", "disruption", &["disruption", "stale-disruption"]),
    row("endpoints-controller", "endpoint", &["endpoints"]),
    row("endpointslice-controller", "endpointslice", &["endpointslice"]),
    row("endpointslice-mirroring-controller", "endpointslicemirroring", &["endpointslicemirroring"]),
    row("ephemeral-volume-controller", "ephemeral-volume", &["ephemeral-volume-controller"]),
    row(GARBAGE_COLLECTOR, "garbagecollector", &["garbage-collector"]),
    row("horizontal-pod-autoscaler-controller", "horizontalpodautoscaling", &["horizontal-pod-autoscaler-controller"]),
    row("job-controller", "job", &["job-controller", "job-orphans"]),
    row("kube-apiserver-serving-clustertrustbundle-publisher-controller", "", &["kube-apiserver-serving-clustertrustbundle-publisher"]),
    row("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner", &["legacy-service-account-token-cleaner"]),
    row("namespace-controller", "namespace", &["namespace"]),
    row("node-ipam-controller", "nodeipam", &["node-ipam"]),
    row("node-lifecycle-controller", "nodelifecycle", &["node-lifecycle", "node-lifecycle-pods"]),
    row("persistentvolume-attach-detach-controller", "attachdetach", &["attachdetach-controller"]),
    row("persistentvolume-binder-controller", "persistentvolume-binder", &["persistentvolume-binder", "persistentvolume-phases"]),
    row("persistentvolume-protection-controller", "pv-protection", &["persistentvolume-protection"]),
    row("persistentvolumeclaim-protection-controller", "pvc-protection", &["persistentvolumeclaim-protection", "persistentvolumeclaim-usage"]),
    row("pod-garbage-collector-controller", "podgc", &["pod-garbage-collector"]),
    row("podcertificaterequest-cleaner-controller", "", &["podcertificaterequest-cleaner"]),
    row("replicaset-controller", "replicaset", &["replicaset-controller"]),
    row("replicationcontroller-controller", "replicationcontroller", &["replication-controller"]),
    row("resourceclaim-controller", "resource-claim-controller", &["resourceclaim-controller", "resourceclaim-template-controller"]),
    row("resourcequota-controller", "resourcequota", &["resourcequota", "deletion-watches"]),
    row("root-ca-certificate-publisher-controller", "root-ca-cert-publisher", &["root-ca-certificate-publisher"]),
    row("service-cidr-controller", "", &["service-cidr-controller"]),
    row("service-lb-controller", "service", &["service-lb-controller"]),
    row("serviceaccount-controller", "serviceaccount", &["serviceaccount"]),
    row("serviceaccount-token-controller", "serviceaccount-token", &["service-account-token"]),
    row("statefulset-controller", "statefulset", &["statefulset-controller"]),
    row("storage-version-migrator-controller", "svm", &["storage-version-migrator"]),
    row("taint-eviction-controller", "", &["taint-eviction", "taint-eviction-pods"]),
    row("token-cleaner-controller", "tokencleaner", &["token-cleaner"]),
    row("ttl-after-finished-controller", "ttl-after-finished", &["ttl-after-finished-controller"]),
    row("ttl-controller", "ttl", &["ttl-controller"]),
    row("volumeattributesclass-protection-controller", "", &["volumeattributesclass-protection"]),
    // pintle's own.
    row("acme-controller", "", &["acme", "gateway-watches"]),
    row("cluster-dns-controller", "", &["cluster-dns"]),
    row("fencing-controller", "", &["fencing-controller"]),
    row("gateway-controller", "", &["gateways"]),
    row("ingress-controller", "", &["ingress-entrance", "ingress-doors", "ingress-addresses", "ingress-status", "ingress-reports"]),
    row("local-volume-controller", "", &["local-volume-provisioner", "local-volume-remover", "local-volume-recoverer"]),
    row("namespace-restore-controller", "", &["namespace-restore"]),
    row("network-policy-controller", "", &["network-policy"]),
    // Part of the API server.
    row(BOOTSTRAP_SIGNER, "bootstrapsigner", &[]),
    row(POLICY_STATUS, "", &[]),
    // Upstream's, without a counterpart.
    row("cloud-node-lifecycle-controller", "cloud-node-lifecycle", &[]),
    row("node-route-controller", "route", &[]),
    row("persistentvolume-expander-controller", "persistentvolume-expander", &[]),
    row("podgroup-protection-controller", "", &[]),
    row("resourcepoolstatusrequest-controller", "", &[]),
    row("selinux-warning-controller", "", &[]),
    row("storageversion-garbage-collector-controller", "storage-version-gc", &[]),
];

/// Internal. The controllers that a server runs; by default, all.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Selection {
    disabled: Vec<&'static str>,
    warnings: Vec<String>,
}

impl Selection {
    /// Reads entries of the forms `*`, `NAME` and `-NAME`. As upstream, the first entry that names a controller counts.
    ///
    /// # Errors
    /// A message for the operator, if an entry names no controller.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let has_wildcard = entries.iter().any(|entry| entry == "*");
        let mut selection = Self::default();
        let mut choices = Vec::new();
        for entry in entries.iter().filter(|entry| *entry != "*") {
            let is_enabled = !entry.starts_with('-');
            let row = find(entry.strip_prefix('-').unwrap_or(entry))?;
            let always_runs = [BOOTSTRAP_SIGNER, POLICY_STATUS].contains(&row.name);
            if always_runs && !is_enabled {
                return Err(format!("{} is part of the API server and always runs; remove {entry:?}", row.name));
            }
            if !always_runs && row.parts.is_empty() && is_enabled {
                selection.warnings.push(format!("{entry:?} has no effect: pintle has no such controller"));
            }
            choices.push((row.name, is_enabled));
        }

        for name in [BOOTSTRAP_SIGNER, POLICY_STATUS] {
            if !has_wildcard && !choices.contains(&(name, true)) {
                selection.warnings.push(format!("{name} runs although it is not listed: it is part of the API server"));
            }
        }

        for row in implemented() {
            let choice = choices.iter().find(|(name, _)| *name == row.name);
            if !choice.map_or(has_wildcard, |(_, is_enabled)| *is_enabled) {
                selection.disabled.push(row.name);
            }
        }
        Ok(selection)
    }

    /// The names of the controllers that are turned off.
    pub fn disabled(&self) -> &[&'static str] {
        &self.disabled
    }

    /// One message for each entry, or omission, that has no effect.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(crate) fn is_enabled(&self, name: &str) -> bool {
        !self.disabled.contains(&name)
    }

    /// Whether an enabled controller needs the runtime's registration `part`.
    pub(crate) fn needs(&self, part: &str) -> bool {
        if self.disabled.is_empty() {
            return true;
        }
        debug_assert!(implemented().any(|row| row.parts.contains(&part)), "{part} belongs to no controller");
        implemented().any(|row| row.parts.contains(&part) && self.is_enabled(row.name))
    }
}

fn implemented() -> impl Iterator<Item = &'static Row> {
    CONTROLLERS.iter().filter(|row| !row.parts.is_empty())
}

fn find(name: &str) -> Result<&'static Row, String> {
    let found = CONTROLLERS.iter().find(|row| row.name == name || (row.alias == name && !name.is_empty()));
    found.ok_or_else(|| {
        let known: Vec<&str> = implemented().map(|row| row.name).collect();
        format!("{name:?} is not in the list of known controllers: {}", known.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<Selection, String> {
        let entries: Vec<String> = list.split(',').map(str::to_owned).collect();
        Selection::parse(&entries)
    }

    #[test]
    fn first_entry_for_a_controller_counts() {
        let selection = parse("*,-job,job-controller,cronjob,-cronjob").unwrap();
        assert_eq!(selection.disabled(), ["job-controller"]);
        assert!(!selection.needs("job-orphans"));
    }

    #[test]
    fn without_wildcard_only_named_controllers_run() {
        let selection = parse("csrsigning").unwrap();
        assert!(selection.needs("certificate-signing"));
        assert!(!selection.is_enabled(CSR_APPROVER));
        assert!(!selection.needs("namespace"));
    }

    #[test]
    fn omitting_a_controller_that_always_runs_warns() {
        assert_eq!(parse("job").unwrap().warnings().len(), 2);
        assert!(parse("job,bootstrapsigner").unwrap().warnings()[0].starts_with(POLICY_STATUS));
    }

    #[test]
    fn entries_without_effect_are_refused_or_warn() {
        for list in ["jobs", "", "-", "-*", "--job", "*,-validatingadmissionpolicy-status-controller"] {
            assert!(parse(list).is_err(), "{list}");
        }
        assert_eq!(parse("*,storage-version-gc,-route,tokencleaner").unwrap().warnings().len(), 1);
    }
}
