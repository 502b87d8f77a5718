//! Volumes of a pod: each names one source, and the source is complete.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, env, meta, storage, volume_source};
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;

const SOURCES: &str = "emptyDir hostPath gitRepo gcePersistentDisk awsElasticBlockStore secret nfs iscsi glusterfs \
    flocker persistentVolumeClaim rbd cinder cephfs quobyte downwardAPI fc flexVolume configMap azureFile vsphereVolume \
    photonPersistentDisk portworxVolume azureDisk storageos projected scaleIO csi ephemeral image";

/// Checks all volumes of a pod or a template.
pub(super) fn list(errors: &mut Errors, spec: &Value, path: &Path) {
    let names = tree::list(spec, "/volumes").iter().map(|volume| tree::text(volume, "/name"));
    checks::unique(errors, names, |index| path.child("volumes").index(index).child("name"));
    for (volume, path) in checks::items(spec, "volumes", path) {
        checks::required_name(errors, volume, "name", &path, names::dns_label);
        if let Some((kind, source, at)) = volume_source::only(errors, volume, SOURCES, &path) {
            volume_source::common(errors, kind, source, &at);
            details(errors, kind, source, &at);
        }
        if let Some(iscsi) = checks::get(volume, "iscsi") {
            volume_source::iscsi_interface(errors, tree::text(volume, "/name"), iscsi, &path.child("name"));
        }
    }
}

/// The rules that a template need not meet, because admission or a controller completes its pods.
pub(super) fn of_pod(errors: &mut Errors, spec: &Value, pod: &str, path: &Path) {
    let claim_name =
        |volume: &Value| checks::get(volume, "ephemeral").map(|_| format!("{pod}-{}", tree::text(volume, "/name")));
    let generated: HashSet<String> = tree::list(spec, "/volumes").iter().filter_map(claim_name).collect();
    for (volume, path) in checks::items(spec, "volumes", path) {
        if let Some(claim) = claim_name(volume).filter(|_| !pod.is_empty()) {
            let texts = names::dns_subdomain(&claim).into_iter().map(|text| format!("PVC name {claim:?}: {text}"));
            checks::invalid(errors, &path.child("name"), tree::text(volume, "/name"), texts.collect());
        }
        if let Some(claim) =
            tree::some_text(volume, "/persistentVolumeClaim/claimName").filter(|claim| generated.contains(*claim))
        {
            let text = "must not reference a PVC that gets created for an ephemeral volume";
            errors.push(FieldError::invalid(&path.child("persistentVolumeClaim.claimName"), claim, text));
        }
        if let Some(image) = checks::get(volume, "image") {
            checks::required(errors, image, "reference", &path.child("image"));
        }
        if tree::text(spec, "/serviceAccountName").is_empty() {
            for (source, path) in checks::items(&volume["projected"], "sources", &path.child("projected")) {
                let text = "must not be specified when serviceAccountName is not set";
                checks::forbid(errors, source, &["serviceAccountToken"], &path, text);
            }
        }
    }
}

fn details(errors: &mut Errors, kind: &str, source: &Value, path: &Path) {
    checks::file_mode(errors, source, "defaultMode", path);
    match kind {
        "emptyDir" if Quantity::from_value(&source["sizeLimit"]).is_ok_and(|limit| limit.is_negative()) => {
            let text = "SizeLimit field must be a valid resource quantity";
            errors.push(FieldError::forbidden(&path.child("sizeLimit"), text));
        }
        "gitRepo" => checks::local_path(errors, tree::text(source, "/directory"), &path.child("directory")),
        "secret" | "configMap" => key_paths(errors, source, path),
        "downwardAPI" => downward_files(errors, source, path),
        "projected" => projected(errors, source, path),
        "csi" => {
            let Some(secret) = checks::get(source, "nodePublishSecretRef") else { return };
            checks::required(errors, secret, "name", &path.child("nodePublishSecretRef"));
            checks::name(errors, secret, "name", path, names::dns_subdomain);
        }
        "ephemeral" => ephemeral(errors, source, path),
        "image" => checks::choice(errors, source, "pullPolicy", path, &["Always", "IfNotPresent", "Never"], false),
        _ => {}
    }
}

fn key_paths(errors: &mut Errors, source: &Value, path: &Path) {
    for (item, path) in checks::items(source, "items", path) {
        checks::required(errors, item, "key", &path);
        checks::file_path(errors, item, "path", &path);
        checks::file_mode(errors, item, "mode", &path);
    }
}

/// Upstream reports these without the index of the item.
fn downward_files(errors: &mut Errors, source: &Value, path: &Path) {
    for item in tree::list(source, "/items") {
        checks::file_path(errors, item, "path", path);
        let (field, resource) = (checks::get(item, "fieldRef"), checks::get(item, "resourceFieldRef"));
        match (field, resource) {
            (Some(field), _) => env::field_reference(errors, field, &env::VOLUME_FIELDS, &path.child("fieldRef")),
            (None, Some(resource)) => env::resource_reference(errors, resource, true, &path.child("resourceFieldRef")),
            (None, None) => errors.push(FieldError::required(path, "one of fieldRef and resourceFieldRef is required")),
        }
        if field.and(resource).is_some() {
            let text = "fieldRef and resourceFieldRef can not be specified simultaneously";
            errors.push(FieldError::invalid(path, "resource", text));
        }
        checks::file_mode(errors, item, "mode", path);
    }
}

fn projected(errors: &mut Errors, source: &Value, volume: &Path) {
    let mut files = HashSet::new();
    for (projections, path) in checks::items(source, "sources", volume) {
        let kinds = || tree::entries(projections, "").filter(|(_, projection)| projection.is_object());
        for (kind, projection) in kinds() {
            let path = path.child(kind);
            match kind {
                "secret" | "configMap" => {
                    checks::required(errors, projection, "name", &path);
                    key_paths(errors, projection, &path);
                }
                "downwardAPI" => downward_files(errors, projection, &path),
                "serviceAccountToken" => {
                    checks::token_lifetime(errors, projection, &path);
                    checks::file_path(errors, projection, "path", volume);
                    continue;
                }
                "clusterTrustBundle" => super::trust_bundle::projection(errors, projection, &path),
                "podCertificate" => super::pod_certificate::projection(errors, projection, &path),
                _ => {}
            }
            let holders = tree::list(projection, "/items").iter().chain([projection]);
            let credentials = super::pod_certificate::PATHS.iter().filter_map(|key| checks::string(projection, key));
            let paths = holders.filter_map(|item| tree::some_text(item, "/path")).chain(credentials);
            for file in paths.filter(|file| !file.is_empty() && !files.insert(*file)) {
                errors.push(FieldError::invalid(volume, file, "conflicting duplicate paths"));
            }
        }
        if kinds().count() > 1 {
            errors.push(FieldError::forbidden(&path, "may not specify more than 1 volume type per source"));
        }
    }
}

fn ephemeral(errors: &mut Errors, source: &Value, path: &Path) {
    let path = path.child("volumeClaimTemplate");
    let Some(template) = checks::get(source, "volumeClaimTemplate") else {
        return errors.push(FieldError::required(&path, ""));
    };
    meta::template(errors, template, &path);
    storage::claim_spec(errors, &template["spec"], &path.child("spec"));
}
