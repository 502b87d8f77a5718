//! Describes a CSI volume, from a PersistentVolume or from a pod's inline volume. No I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod, SecretReference, Volume};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use pintle_client::attachments::digest;

/// The namespace and name of a Secret.
pub type SecretName = (String, String);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    pub driver: String,
    /// The driver's volume ID.
    pub handle: String,
    /// Name of the PersistentVolume, or of the pod's own volume.
    pub name: String,
    /// Whether this is an inline ephemeral volume, which lives as long as its pod.
    pub is_ephemeral: bool,
    pub is_block: bool,
    pub read_only: bool,
    pub access_mode: String,
    pub fs_type: String,
    pub mount_options: Vec<String>,
    pub attributes: BTreeMap<String, String>,
    pub publish_secret: Option<SecretName>,
    pub stage_secret: Option<SecretName>,
    pub expand_secret: Option<SecretName>,
}

fn secret(reference: Option<&SecretReference>) -> Option<SecretName> {
    reference.and_then(|reference| Some((reference.namespace.clone()?, reference.name.clone()?)))
}

impl Source {
    /// Returns the source of a bound PersistentVolume, if it is a CSI volume.
    pub fn of_claimed(volume: &PersistentVolume, read_only: bool) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let source = spec.csi.as_ref()?;
        Some(Self {
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
            name: volume.metadata.name.clone()?,
            is_ephemeral: false,
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            read_only: read_only || source.read_only == Some(true),
            access_mode: spec
                .access_modes
                .iter()
                .flatten()
                .next()
                .cloned()
                .unwrap_or_else(|| "ReadWriteOnce".to_owned()),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            publish_secret: secret(source.node_publish_secret_ref.as_ref()),
            stage_secret: secret(source.node_stage_secret_ref.as_ref()),
            expand_secret: secret(source.node_expand_secret_ref.as_ref()),
        })
    }

    /// Returns the source of a pod's inline volume, if it is a CSI volume.
    pub fn of_pod(pod: &Pod, volume: &Volume) -> Option<Self> {
        let source = volume.csi.as_ref()?;
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        Some(Self {
            driver: source.driver.clone(),
            handle: format!("csi-{}", digest(&format!("{uid}{}", volume.name))),
            name: volume.name.clone(),
            is_ephemeral: true,
            read_only: source.read_only == Some(true),
            access_mode: "ReadWriteOnce".to_owned(),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            publish_secret: source.node_publish_secret_ref.as_ref().map(|secret| (namespace, secret.name.clone())),
            ..Self::default()
        })
    }

    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        [&self.publish_secret, &self.stage_secret, &self.expand_secret].into_iter().flatten()
    }
}

/// The spec of a driver's CSIDriver object. Without one, the defaults apply.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy(pub Option<CSIDriverSpec>);

impl Policy {
    pub fn needs_attachment(&self) -> bool {
        self.0.as_ref().is_none_or(|spec| spec.attach_required != Some(false))
    }

    pub fn wants_pod_info(&self) -> bool {
        self.0.as_ref().is_some_and(|spec| spec.pod_info_on_mount == Some(true))
    }

    pub fn wants_to_publish_again(&self) -> bool {
        self.0.as_ref().is_some_and(|spec| spec.requires_republish == Some(true))
    }

    /// Whether the node's volume limit may change.
    pub fn has_mutable_volume_limit(&self) -> bool {
        self.0.as_ref().is_some_and(|spec| spec.node_allocatable_update_period_seconds.is_some())
    }

    /// Checks that the driver supports the volume's lifecycle mode.
    ///
    /// # Errors
    /// A message for users if it does not.
    pub fn check(&self, source: &Source) -> Result<(), String> {
        let mode = if source.is_ephemeral { "Ephemeral" } else { "Persistent" };
        let driver = &source.driver;
        let Some(spec) = &self.0 else {
            return match source.is_ephemeral {
                true => Err(format!("volume mode {mode:?} not supported by driver {driver} (no CSIDriver object)")),
                false => Ok(()),
            };
        };
        let modes = spec.volume_lifecycle_modes.as_deref().unwrap_or_default();
        if modes.iter().any(|one| one == mode) || (modes.is_empty() && !source.is_ephemeral) {
            return Ok(());
        }
        Err(format!("volume mode {mode:?} not supported by driver {driver} (only supports {modes:?})"))
    }

    /// Whether the node applies the pod's `fsGroup` to the volume, according to `fsGroupPolicy`.
    pub fn gives_to_groups(&self, source: &Source) -> bool {
        if source.is_block || source.read_only {
            return false;
        }
        match self.0.as_ref().and_then(|spec| spec.fs_group_policy.as_deref()) {
            Some("None") => false,
            Some("File") => true,
            _ => !source.fs_type.is_empty() && source.access_mode.starts_with("ReadWriteOnce"),
        }
    }
}

/// Returns the volume context entries for drivers with `podInfoOnMount`.
pub fn pod_info(pod: &Pod, is_ephemeral: bool) -> BTreeMap<String, String> {
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone());
    let facts = [
        ("pod.name", pod.metadata.name.clone()),
        ("pod.namespace", pod.metadata.namespace.clone()),
        ("pod.uid", pod.metadata.uid.clone()),
        ("serviceAccount.name", account),
        ("ephemeral", Some(is_ephemeral.to_string())),
    ];
    facts.into_iter().map(|(name, value)| (format!("csi.storage.k8s.io/{name}"), value.unwrap_or_default())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(spec: Value) -> Policy {
        Policy(Some(serde_json::from_value(spec).expect("a driver's spec")))
    }

    fn claimed(spec: Value) -> Source {
        let volume = json!({"metadata": {"name": "pv"}, "spec": spec});
        Source::of_claimed(&serde_json::from_value(volume).expect("a volume"), false).expect("a driver's volume")
    }

    #[test]
    fn volumes_of_claims_and_of_pods_are_read() {
        let source =
            claimed(json!({"accessModes": ["ReadWriteMany"], "mountOptions": ["noatime"], "volumeMode": "Block",
            "csi": {"driver": "d", "volumeHandle": "h", "nodeStageSecretRef": {"namespace": "a", "name": "s"}}}));
        assert_eq!((source.name.as_str(), source.is_block, source.access_mode.as_str()), ("pv", true, "ReadWriteMany"));
        assert_eq!(source.stage_secret, Some(("a".into(), "s".into())));
        let volume = json!({"name": "v", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "s"}}});
        let pod = json!({"metadata": {"namespace": "b", "name": "p", "uid": "u"}, "spec": {"containers": [], "volumes": [volume]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let volume = &pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref()).expect("volumes")[0];
        let source = Source::of_pod(&pod, volume).expect("a driver's volume");
        assert_eq!(source.publish_secret, Some(("b".into(), "s".into())));
        assert_eq!(source.handle, format!("csi-{}", digest("uv")));
    }

    #[test]
    fn a_driver_mounts_the_kinds_of_volumes_that_it_names() {
        let (lasting, own) = (Source::default(), Source { is_ephemeral: true, ..Source::default() });
        let check = |policy: &Policy| (policy.check(&lasting).is_ok(), policy.check(&own).is_ok());
        assert_eq!(check(&Policy::default()), (true, false));
        assert_eq!(check(&policy(json!({}))), (true, false));
        assert_eq!(check(&policy(json!({"volumeLifecycleModes": ["Ephemeral"]}))), (false, true));
        assert_eq!(check(&policy(json!({"volumeLifecycleModes": ["Ephemeral", "Persistent"]}))), (true, true));
    }

    #[test]
    fn the_node_gives_files_to_groups_as_the_driver_wants_it() {
        let formatted = claimed(
            json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "h", "fsType": "ext4"}}),
        );
        let plain = Source { fs_type: String::new(), ..formatted.clone() };
        let shared = Source { access_mode: "ReadWriteMany".into(), ..formatted.clone() };
        let gives = |policy: &Policy| [&formatted, &plain, &shared].map(|source| policy.gives_to_groups(source));
        assert_eq!(gives(&Policy::default()), [true, false, false]);
        assert_eq!(gives(&policy(json!({"fsGroupPolicy": "File"}))), [true; 3]);
        assert_eq!(gives(&policy(json!({"fsGroupPolicy": "None"}))), [false; 3]);
    }
}
