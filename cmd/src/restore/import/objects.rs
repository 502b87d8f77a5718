//! Converts kube-apiserver's stored objects to pintle's: JSON instead of protobuf, under the same keys.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use pintle_api::codec;
use pintle_api::kinds;
use pintle_apiserver::storage::encryption::Encryption;
use pintle_apiserver::storage::keys;
use serde_json::Value;

/// kube-apiserver's own bookkeeping, which pintle derives again, and Events, which expire within the hour.
const DROPPED: [&str; 5] = [
    "/registry/masterleases/",
    "/registry/peerserverleases/",
    "/registry/ranges/",
    "/registry/health",
    "/registry/events/",
];

/// The outcome for all keys of a snapshot.
#[derive(Default)]
pub(super) struct Converted {
    /// New values, and `None` for the keys to delete.
    pub(super) changes: BTreeMap<Bytes, Option<Bytes>>,
    pub(super) objects: usize,
    /// Keys that cannot be imported, with the reason.
    pub(super) refused: Vec<(String, String)>,
    pub(super) networks: Networks,
}

/// The cluster's networks, as inferred from its objects.
#[derive(Default)]
pub(super) struct Networks {
    /// Values of pintle's settings, by key.
    pub(super) settings: BTreeMap<&'static str, String>,
    /// The cluster IP of the Service `kubernetes`.
    pub(super) api_service_ip: Option<String>,
    /// Node name and one of its pod ranges.
    pub(super) pod_ranges: Vec<(String, String)>,
}

pub(super) async fn convert(stored: BTreeMap<Bytes, Bytes>, encryption: &Encryption) -> Converted {
    let mut converted = Converted::default();
    for (key, value) in stored {
        let name = String::from_utf8_lossy(&key).into_owned();
        let mut new = None;
        if name.starts_with(keys::ROOT) && !DROPPED.iter().any(|prefix| name.starts_with(prefix)) {
            let encoded = decode(&key, &value, encryption).await.and_then(|object| {
                converted.networks.note(&name, &object);
                Ok(encryption.encrypt(&key, codec::encode_json(&object))?)
            });
            match encoded {
                Ok(value) => new = Some(value),
                Err(error) => converted.refused.push((name, format!("{error:#}"))),
            }
        }
        converted.objects += usize::from(new.is_some());
        converted.changes.insert(key, new);
    }
    converted
}

/// The object in pintle's stored form.
async fn decode(key: &[u8], value: &Bytes, encryption: &Encryption) -> Result<Value> {
    let (slot, _) = keys::split(key).context("pintle does not serve this resource")?;
    let plain = encryption.decrypt(key, value).await;
    let plain =
        plain.map_err(|sealed| anyhow!("it cannot be decrypted ({}); see --encryption-provider-config", sealed.why))?;
    let mut object = match plain.starts_with(codec::MAGIC) {
        true => codec::decode_any_protobuf(&plain)?,
        false => serde_json::from_slice(&plain).context("it is neither protobuf nor JSON")?,
    };
    ensure!(object["metadata"].is_object(), "it has no metadata");
    let Some(stored_kind) = keys::stored_kind(slot) else { return Ok(object) };
    super::crd::to_v1(&mut object);
    let (api_version, name) =
        (object["apiVersion"].as_str().unwrap_or_default(), object["kind"].as_str().unwrap_or_default());
    let kind = kinds::split_api_version(api_version).and_then(|(group, version)| kinds::by_gvk(group, version, name));
    let kind = kind.filter(|kind| keys::slot(kind) == Some(slot));
    let kind =
        kind.with_context(|| format!("it is stored as {api_version}; write it once as {}", stored_kind.api_version()))?;
    // kube-apiserver sets defaults when it reads, also those of fields that are newer than the object.
    let mut object = codec::conform(kind, object, codec::FieldValidation::Ignore)?.object;
    pintle_api::defaults::apply(kind, &mut object);
    Ok(codec::to_storage(kind, object))
}

impl Networks {
    fn note(&mut self, key: &str, object: &Value) {
        let texts = |list: &Value| -> Vec<String> {
            list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        match key {
            "/registry/configmaps/kube-system/kubeadm-config" => {
                let text = object["data"]["ClusterConfiguration"].as_str().unwrap_or_default();
                let networking = pintle_common::yaml::document(text).unwrap_or_default()["networking"].clone();
                for (ours, theirs) in
                    [("service-cidr", "serviceSubnet"), ("cluster-cidr", "podSubnet"), ("cluster-domain", "dnsDomain")]
                {
                    if let Some(value) = networking[theirs].as_str().filter(|value| !value.is_empty()) {
                        self.settings.entry(ours).or_insert_with(|| value.to_owned());
                    }
                }
            }
            "/registry/servicecidrs/kubernetes" => {
                self.settings.insert("service-cidr", texts(&object["spec"]["cidrs"]).join(","));
            }
            "/registry/services/specs/default/kubernetes" => {
                self.api_service_ip = object["spec"]["clusterIP"].as_str().map(str::to_owned);
            }
            _ => {
                if let Some(node) = key.strip_prefix("/registry/minions/") {
                    self.pod_ranges
                        .extend(texts(&object["spec"]["podCIDRs"]).into_iter().map(|range| (node.to_owned(), range)));
                }
            }
        }
    }
}
