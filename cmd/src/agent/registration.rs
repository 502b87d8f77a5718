//! Node registration settings from the agent's configuration: labels, taints, pod capacity and cloud provider.
//!
//! Invariant: anything that the API server would reject is rejected here, before the node joins.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Taint;
use pintle_api::{names, node_labels};
use pintle_node::NodeOptions;
use serde::{Deserialize, Serialize};

use super::AgentConfig;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// The source of the machine's zone, instance type and addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CloudProvider {
    /// The agent, from its configuration.
    None,
    /// A cloud controller manager.
    External,
}

/// Copies the registration settings into `options`.
///
/// # Errors
/// A setting is invalid; the error names its key.
pub fn fill(config: &AgentConfig, options: &mut NodeOptions) -> Result<()> {
    for (key, value) in &config.node_labels {
        check_pair("node-labels", key, value)?;
        if !node_labels::may_set(key) {
            bail!(
                "node-labels: a node may not give itself {key:?}; set it afterwards: kubectl label node {} {key}={value}",
                config.name
            );
        }
    }
    options.labels.clone_from(&config.node_labels);
    options.taints = config.node_taints.iter().map(|text| taint(text)).collect::<Result<_>>()?;
    let mut seen = BTreeSet::new();
    if let Some(twice) = options.taints.iter().find(|taint| !seen.insert((&taint.key, &taint.effect))) {
        bail!("node-taints has {}:{} twice; leave one out", twice.key, twice.effect);
    }
    if config.max_pods == 0 {
        bail!("max-pods is 0; to keep pods away from this node, give it a taint in node-taints");
    }
    options.max_pods = config.max_pods.into();
    options.external_cloud = config.cloud_provider == CloudProvider::External;
    options.provider_id.clone_from(&config.provider_id);
    Ok(())
}

/// Reads `key=value:effect` or `key:effect`, as `kubectl taint` does.
fn taint(text: &str) -> Result<Taint> {
    let Some((pair, effect)) = text.rsplit_once(':').filter(|(_, effect)| EFFECTS.contains(effect)) else {
        bail!("node-taints: {text:?} is not a taint; write key=value:effect, with one of {}", EFFECTS.join(", "));
    };
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    check_pair("node-taints", key, value)?;
    let value = (!value.is_empty()).then(|| value.to_owned());
    Ok(Taint { key: key.to_owned(), value, effect: effect.to_owned(), time_added: None })
}

fn check_pair(setting: &str, key: &str, value: &str) -> Result<()> {
    if let Some(rule) = names::qualified_name(key).first() {
        bail!("{setting}: {key:?} cannot be a key: {rule}");
    }
    if let Some(rule) = names::label_value(value).first() {
        bail!("{setting}: {value:?} cannot be the value of {key}: {rule}");
    }
    Ok(())
}
