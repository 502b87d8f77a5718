//! Computes the files of a projected volume: ConfigMap and Secret keys, downward API fields, tokens. No I/O.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Pod, Volume, VolumeProjection};

use crate::limits;
use crate::pod_spec::downward::{self, DownwardContext, DownwardError};
use crate::pod_spec::env::{Data, Sources};
use crate::pod_spec::members;

#[doc(hidden)]
pub use crate::compat::payload::*;

/// Mode of files whose spec names none.
const MODE: i32 = 0o644;

/// One file to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    pub mode: u32,
    pub owner: Option<u32>,
}

/// All files of a volume by their path inside it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    pub files: BTreeMap<String, File>,
}

/// A [`Payload`] whose size is checked with each file, because a small pod can list a large key thousands of times.
#[derive(Default)]
pub(crate) struct PayloadBuilder {
    files: BTreeMap<String, File>,
    bytes: usize,
}

impl PayloadBuilder {
    /// Adds a file of a `clusterTrustBundle` or `podCertificate` source. It is protected like a token.
    pub(crate) fn add_credential(
        &mut self,
        pod: &Pod,
        volume: &Volume,
        path: &str,
        data: Vec<u8>,
    ) -> Result<(), PayloadError> {
        let (mode, owner) = token_mode(pod, volume.projected.as_ref().and_then(|source| source.default_mode));
        self.put(path, data, mode, owner)
    }

    fn put(&mut self, path: &str, data: Vec<u8>, mode: u32, owner: Option<u32>) -> Result<(), PayloadError> {
        self.bytes += data.len();
        if let Some(replaced) = self.files.insert(clean(path), File { data, mode, owner }) {
            self.bytes -= replaced.data.len();
        }
        if self.bytes > limits::PROJECTED_BYTES {
            return Err(PayloadError::TooLarge { limit: limits::PROJECTED_BYTES });
        }
        Ok(())
    }
}

/// The audience and lifetime of a requested service account token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenSpec {
    pub audience: String,
    pub seconds: i64,
}

/// Why a volume's files cannot be computed. The messages are the kubelet's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    #[error("configmap \"{0}\" not found")]
    ConfigMap(String),
    #[error("secret \"{0}\" not found")]
    Secret(String),
    #[error("{kind} references non-existent key: {key}")]
    Key { kind: &'static str, key: String },
    #[error("service account token is not there yet")]
    Token,
    #[error("volume source {0} is not supported on this node")]
    Unsupported(&'static str),
    #[error("files are larger than {limit} bytes together")]
    TooLarge { limit: usize },
    #[error(transparent)]
    Downward(#[from] DownwardError),
}

/// The tokens that `volume` needs.
pub fn token_specs(volume: &Volume) -> Vec<TokenSpec> {
    let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    sources
        .filter_map(|source| source.service_account_token.as_ref())
        .map(|token| TokenSpec {
            audience: token.audience.clone().unwrap_or_default(),
            seconds: token.expiration_seconds.unwrap_or(3600),
        })
        .collect()
}

/// The inputs of a volume's files.
pub struct Known<'a> {
    pub sources: &'a dyn Sources,
    pub around: &'a DownwardContext,
    pub tokens: &'a BTreeMap<TokenSpec, String>,
}

/// Returns the files of `volume`; `None` if it is not a projected volume.
pub fn payload(pod: &Pod, volume: &Volume, known: &Known<'_>) -> Result<Option<Payload>, PayloadError> {
    payload_with(pod, volume, known, PayloadBuilder::default())
}

/// Like [`payload`], starting from `made`, the files of the volume's trust bundles and pod certificates.
pub(crate) fn payload_with(
    pod: &Pod,
    volume: &Volume,
    known: &Known<'_>,
    mut made: PayloadBuilder,
) -> Result<Option<Payload>, PayloadError> {
    if let Some(source) = &volume.config_map {
        let data = config_map(known, &source.name, source.optional)?;
        keys("configmap", data, source.items.as_deref(), source.default_mode, source.optional, &mut made)?;
    } else if let Some(source) = &volume.secret {
        let data = secret(known, source.secret_name.as_deref().unwrap_or_default(), source.optional)?;
        keys("secret", data, source.items.as_deref(), source.default_mode, source.optional, &mut made)?;
    } else if let Some(source) = &volume.downward_api {
        for item in source.items.iter().flatten() {
            downward_file(pod, item, source.default_mode, known, &mut made)?;
        }
    } else if let Some(source) = &volume.projected {
        for part in source.sources.iter().flatten() {
            projection(pod, part, source.default_mode, known, &mut made)?;
        }
    } else {
        return Ok(None);
    }
    Ok(Some(Payload { files: made.files }))
}

fn config_map<'a>(known: &Known<'a>, name: &str, optional: Option<bool>) -> Result<Option<&'a Data>, PayloadError> {
    match known.sources.config_map(name) {
        None if optional != Some(true) => Err(PayloadError::ConfigMap(name.to_owned())),
        found => Ok(found),
    }
}

fn secret<'a>(known: &Known<'a>, name: &str, optional: Option<bool>) -> Result<Option<&'a Data>, PayloadError> {
    match known.sources.secret(name) {
        None if optional != Some(true) => Err(PayloadError::Secret(name.to_owned())),
        found => Ok(found),
    }
}

fn mode(own: Option<i32>, default: Option<i32>) -> u32 {
    u32::try_from(own.or(default).unwrap_or(MODE)).unwrap_or(0) & 0o777
}

/// Removes `.` components and extra slashes, which the API accepts.
fn clean(path: &str) -> String {
    let path: PathBuf = Path::new(path).components().filter(|part| *part != Component::CurDir).collect();
    path.to_string_lossy().into_owned()
}

fn keys(
    kind: &'static str,
    data: Option<&Data>,
    items: Option<&[KeyToPath]>,
    default: Option<i32>,
    optional: Option<bool>,
    made: &mut PayloadBuilder,
) -> Result<(), PayloadError> {
    let Some(data) = data else { return Ok(()) };
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        for (key, value) in data {
            made.put(key, value.to_vec(), mode(None, default), None)?;
        }
        return Ok(());
    };
    for item in items {
        match data.get(&item.key) {
            Some(value) => made.put(&item.path, value.to_vec(), mode(item.mode, default), None)?,
            None if optional == Some(true) => (),
            None => return Err(PayloadError::Key { kind, key: item.key.clone() }),
        }
    }
    Ok(())
}

fn downward_file(
    pod: &Pod,
    item: &DownwardAPIVolumeFile,
    default: Option<i32>,
    known: &Known<'_>,
    made: &mut PayloadBuilder,
) -> Result<(), PayloadError> {
    let text = if let Some(reference) = &item.field_ref {
        downward::field(pod, &reference.field_path, known.around)?
    } else if let Some(reference) = &item.resource_field_ref {
        downward::resource(pod, None, reference, known.around)?
    } else {
        return Ok(());
    };
    made.put(&item.path, text.into_bytes(), mode(item.mode, default), None)
}

fn projection(
    pod: &Pod,
    part: &VolumeProjection,
    default: Option<i32>,
    known: &Known<'_>,
    made: &mut PayloadBuilder,
) -> Result<(), PayloadError> {
    if let Some(source) = &part.config_map {
        let data = config_map(known, &source.name, source.optional)?;
        keys("configmap", data, source.items.as_deref(), default, source.optional, made)
    } else if let Some(source) = &part.secret {
        let data = secret(known, &source.name, source.optional)?;
        keys("secret", data, source.items.as_deref(), default, source.optional, made)
    } else if let Some(source) = &part.downward_api {
        source.items.iter().flatten().try_for_each(|item| downward_file(pod, item, default, known, made))
    } else if let Some(source) = &part.service_account_token {
        let wish = TokenSpec {
            audience: source.audience.clone().unwrap_or_default(),
            seconds: source.expiration_seconds.unwrap_or(3600),
        };
        let token = known.tokens.get(&wish).ok_or(PayloadError::Token)?;
        let (mode, owner) = token_mode(pod, default);
        made.put(&source.path, token.clone().into_bytes(), mode, owner)
    } else if credential_paths(part).any(|path| !made.files.contains_key(&clean(path))) {
        Err(PayloadError::Unsupported(if part.pod_certificate.is_some() {
            "podCertificate"
        } else {
            "clusterTrustBundle"
        }))
    } else {
        Ok(()) // an empty source is valid, and has no files
    }
}

/// The files of a `clusterTrustBundle` or `podCertificate` source.
pub(crate) fn credential_paths(part: &VolumeProjection) -> impl Iterator<Item = &str> {
    let of_certificate = part.pod_certificate.iter().flat_map(|source| {
        [&source.credential_bundle_path, &source.key_path, &source.certificate_chain_path].into_iter().flatten()
    });
    let paths = part.cluster_trust_bundle.iter().map(|source| &source.path).chain(of_certificate);
    paths.map(String::as_str).filter(|path| !path.is_empty())
}

/// Returns the mode and owner of a token file. It is readable only by the user that all containers run as, and by the
/// `fsGroup`, which is granted when the file is written. If neither is known, the default mode applies, as upstream.
fn token_mode(pod: &Pod, default: Option<i32>) -> (u32, Option<u32>) {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let of_pod = security.and_then(|security| security.run_as_user);
    let mut users = members::all(pod)
        .map(|container| container.security_context.as_ref().and_then(|own| own.run_as_user).or(of_pod));
    let first = users.next().flatten();
    let owner = first.filter(|user| users.all(|other| other == Some(*user))).and_then(|user| u32::try_from(user).ok());
    let has_group = security.is_some_and(|security| security.fs_group.is_some());
    (if owner.is_some() || has_group { 0o600 } else { mode(None, default) }, owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use serde_json::{Value, json};

    struct Fixed(Data);
    impl Sources for Fixed {
        fn config_map(&self, name: &str) -> Option<&Data> {
            (name == "config").then_some(&self.0)
        }
        fn secret(&self, name: &str) -> Option<&Data> {
            (name == "secret").then_some(&self.0)
        }
    }

    fn files(volume: Value) -> Result<String, PayloadError> {
        let pod: Pod = serde_json::from_value(
            json!({ "metadata": { "name": "p", "namespace": "ns" }, "spec": { "containers": [] } }),
        )
        .expect("pod");
        let volume: Volume = serde_json::from_value(volume).expect("volume");
        let sources = Fixed(Data::from([("a".to_owned(), Bytes::from("1")), ("b".to_owned(), Bytes::from("2"))]));
        let tokens = token_specs(&volume)
            .into_iter()
            .filter(|wish| wish.audience != "absent")
            .map(|wish| (wish, "token".to_owned()))
            .collect();
        let known = Known { sources: &sources, around: &DownwardContext::default(), tokens: &tokens };
        let made = payload(&pod, &volume, &known)?.unwrap_or_default();
        Ok(made
            .files
            .iter()
            .map(|(path, file)| format!("{path}:{:o}={}", file.mode, String::from_utf8_lossy(&file.data)))
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn keys_items_and_modes() {
        assert_eq!(files(json!({ "name": "v", "configMap": { "name": "config" } })).as_deref(), Ok("a:644=1 b:644=2"));
        let items = json!({ "name": "v", "secret": { "secretName": "secret", "defaultMode": 256, "items": [{ "key": "b", "path": "x/y", "mode": 384 }, { "key": "a", "path": "z" }] } });
        assert_eq!(files(items).as_deref(), Ok("x/y:600=2 z:400=1"));
    }

    #[test]
    fn a_projected_volume_joins_its_sources() {
        let volume = json!({ "name": "v", "projected": { "sources": [
            { "serviceAccountToken": { "path": "token", "expirationSeconds": 3607 } },
            { "configMap": { "name": "config", "items": [{ "key": "a", "path": "ca.crt" }] } },
            { "downwardAPI": { "items": [{ "path": "namespace", "fieldRef": { "fieldPath": "metadata.namespace" } }] } },
        ] } });
        assert_eq!(files(volume).as_deref(), Ok("ca.crt:644=1 namespace:644=ns token:644=token"));
    }

    #[test]
    fn what_is_missing_is_named_unless_it_is_optional() {
        let text = |volume: Value| files(volume).map_err(|error| error.to_string());
        assert_eq!(
            text(json!({ "name": "v", "configMap": { "name": "no" } })),
            Err("configmap \"no\" not found".into())
        );
        assert_eq!(text(json!({ "name": "v", "configMap": { "name": "no", "optional": true } })), Ok(String::new()));
        let key = json!({ "name": "v", "secret": { "secretName": "secret", "items": [{ "key": "q", "path": "q" }] } });
        assert_eq!(text(key), Err("secret references non-existent key: q".into()));
        let token = json!({ "name": "v", "projected": { "sources": [{ "serviceAccountToken": { "path": "t", "audience": "absent" } }] } });
        assert_eq!(files(token), Err(PayloadError::Token));
    }

    #[test]
    fn tokens_belong_to_who_reads_them() {
        // (pod's security context, users of two containers, mode and owner)
        let table = [
            (json!({}), [None, None], (0o644, None)),
            (json!({ "runAsUser": 1000 }), [None, None], (0o600, Some(1000))),
            (json!({ "fsGroup": 5 }), [None, None], (0o600, None)),
            (json!({ "runAsUser": 1000, "fsGroup": 5 }), [None, None], (0o600, Some(1000))),
            (json!({ "runAsUser": 1000 }), [Some(7), Some(7)], (0o600, Some(7))),
            (json!({ "runAsUser": 1000 }), [Some(7), None], (0o644, None)),
            (json!({}), [Some(7), None], (0o644, None)),
        ];
        for (security, users, want) in table {
            let container = |user: &Option<i64>| json!({ "name": "c", "securityContext": { "runAsUser": user } });
            let containers: Vec<Value> = users.iter().map(container).collect();
            let spec = json!({ "containers": containers, "securityContext": security });
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("pod");
            assert_eq!(token_mode(&pod, None), want, "{security} {users:?}");
        }
    }

    #[test]
    fn an_empty_source_has_no_files_and_one_whose_files_are_not_given_fails() {
        let of = |source: Value| files(json!({ "name": "v", "projected": { "sources": [source] } }));
        assert_eq!(of(json!({})), Ok(String::new()));
        let bundle = json!({ "clusterTrustBundle": { "name": "roots", "path": "ca.crt" } });
        assert_eq!(of(bundle), Err(PayloadError::Unsupported("clusterTrustBundle")));
        let certificate =
            json!({ "podCertificate": { "signerName": "example.com/pods", "keyType": "ED25519", "keyPath": "key" } });
        assert_eq!(of(certificate), Err(PayloadError::Unsupported("podCertificate")));
    }

    #[test]
    fn a_token_is_requested_with_its_audience_and_lifetime() {
        let token = json!({ "serviceAccountToken": { "path": "t", "audience": "vault", "expirationSeconds": 600 } });
        let volume = json!({ "name": "v", "projected": { "sources": [token] } });
        let specs = token_specs(&serde_json::from_value(volume).expect("volume"));
        assert_eq!(specs, [TokenSpec { audience: "vault".into(), seconds: 600 }]);
    }

    #[test]
    fn payload_stops_exactly_at_its_limit() {
        let mut builder = PayloadBuilder::default();
        let files = [("a", limits::PROJECTED_BYTES - 1), ("b", 1), ("c", 1)];
        assert_eq!(
            files.map(|(path, size)| builder.put(path, vec![0; size], 0o644, None).is_ok()),
            [true, true, false]
        );
    }
}
