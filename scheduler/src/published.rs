//! The configuration of the scheduler that leads, in a ConfigMap: `pintle plan` and `pintle why` place pods by the same rules.
//!
//! Always holds: extenders are left out, for they may have keys; a cluster that was never configured has no such ConfigMap.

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

/// Tries until it is written.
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

/// What the cluster's scheduler goes by; the default if it was given nothing.
///
/// # Errors
/// Why that cannot be known.
pub async fn read(client: &kube::Client) -> Result<Configuration, String> {
    let text = text(client).await.map_err(|error| Chain(&error).to_string())?;
    text.map_or_else(|| Ok(Configuration::default()), |text| Configuration::parse(&text))
}
