//! Publishes the leading scheduler's configuration in a ConfigMap, so that `pintle plan` and `pintle why` place pods by
//! the same rules.
//!
//! Invariants: extenders are left out, because they may contain keys. A cluster that was never configured has no such
//! ConfigMap.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_base::clock;
use pintle_base::error::Chain;
use serde_json::json;

use crate::config::Configuration;
use crate::limits;

const NAME: &str = "pintle-scheduler";
const KEY: &str = "config.yaml";

fn api(client: &kube::Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), "kube-system")
}

async fn text(client: &kube::Client) -> kube::Result<Option<String>> {
    let found = api(client).get_opt(NAME).await?;
    Ok(found.and_then(|map| map.data?.remove(KEY)).filter(|text| !text.is_empty()))
}

/// Writes the ConfigMap, retrying until it succeeds.
pub(crate) async fn write(client: &kube::Client, configuration: Option<&str>) {
    let attempt = async || -> kube::Result<()> {
        if text(client).await?.as_deref() != configuration {
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME},
                "data": {KEY: configuration.unwrap_or_default()}});
            api(client).patch(NAME, &PatchParams::apply("kube-scheduler").force(), &Patch::Apply(map)).await?;
        }
        Ok(())
    };
    while let Err(error) = attempt().await {
        tracing::debug!(error = %Chain(&error), "configuration not published, will retry");
        clock::sleep(limits::BACKOFF_MAX).await;
    }
}

/// Reads the cluster's scheduler configuration, or the default if none is published.
///
/// # Errors
/// If it cannot be read or parsed.
pub async fn read(client: &kube::Client) -> Result<Configuration, String> {
    let text = text(client).await.map_err(|error| Chain(&error).to_string())?;
    text.map_or_else(|| Ok(Configuration::default()), |text| Configuration::parse(&text))
}
