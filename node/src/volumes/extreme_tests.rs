//! Sets up the projected volumes of extreme pods in a temporary directory. Nothing is mounted.

use bytes::Bytes;
use serde_json::json;

use super::payload::{Known, token_specs};
use super::*;
use crate::limits::PROJECTED_BYTES;
use crate::pod_spec::downward::DownwardContext;
use crate::pod_spec::env::{Data, Sources};
use crate::pod_spec::extreme_pods::PODS;

/// The data of every ConfigMap and Secret.
struct Everywhere(Data);

impl Sources for Everywhere {
    fn config_map(&self, _: &str) -> Option<&Data> {
        Some(&self.0)
    }

    fn secret(&self, _: &str) -> Option<&Data> {
        Some(&self.0)
    }
}

/// The volume's files, if the key `k` has a value of this size.
fn files(pod: &Pod, volume: &Volume, bytes: usize) -> Result<Payload, PayloadError> {
    let sources = Everywhere(Data::from([("k".to_owned(), Bytes::from(vec![0_u8; bytes]))]));
    let tokens = token_specs(volume).into_iter().map(|spec| (spec, "token".to_owned())).collect();
    let known = Known { sources: &sources, around: &DownwardContext::default(), tokens: &tokens };
    Ok(payload::payload(pod, volume, &known)?.expect("a projected volume"))
}

#[test]
fn extreme_pods_get_their_files_and_mounts() {
    let data = tempfile::tempdir().expect("directory");
    let dirs = PodDirs::new(data.path(), "u").expect("a plain uid");
    for (change, pod) in PODS.iter() {
        let spec = pod.spec.as_ref().expect("spec");
        for volume in spec.volumes.iter().flatten() {
            let mut payload = files(pod, volume, 1).expect(change);
            // Only root may give a file away.
            payload.files.values_mut().for_each(|file| file.owner = None);

            let target = dirs.volume(&volume.name);
            fs::create_dir_all(&target).expect("directory");
            atomic::write(&target, &payload, None).expect(change);
            assert!(payload.files.keys().all(|path| target.join(path).is_file()), "{change}");
        }

        let ready = mounts(&dirs, pod, &spec.containers[0], &Vec::new(), &ByRuntime::default()).expect(change);
        assert_eq!(ready.len(), 2, "{change}");
    }
}

#[test]
fn oversized_volume_is_refused_before_all_its_files_are_copied() {
    let mut items: Vec<_> = (0..17).map(|index| json!({ "key": "k", "path": index.to_string() })).collect();
    // Reaching this item would be another error.
    items.push(json!({ "key": "absent", "path": "last" }));
    let volume = json!({ "name": "v", "configMap": { "name": "c", "items": items } });
    let volume: Volume = serde_json::from_value(volume).expect("volume");

    let error = files(&Pod::default(), &volume, PROJECTED_BYTES / 16).err();
    assert_eq!(error, Some(PayloadError::TooLarge { limit: PROJECTED_BYTES }));
}
