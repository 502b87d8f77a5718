//! The `v1` of kinds that `k8s-openapi` has only as beta versions, because it is kept at Kubernetes 1.36
//! (docs/internals/adr/0089). The parts that the promotion left unchanged are those of the beta version.

use std::collections::BTreeMap;

pub use k8s_openapi::api::certificates::v1beta1::{ClusterTrustBundleSpec, PodCertificateRequestStatus};
use k8s_openapi::api::resource::v1::DeviceTaint;
pub use k8s_openapi::api::resource::v1beta2::{DeviceTaintRuleStatus, DeviceTaintSelector};
pub use k8s_openapi::api::storagemigration::v1beta1::{StorageVersionMigrationSpec, StorageVersionMigrationStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ByteString, Metadata, Resource};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

macro_rules! kind {
    ($name:ident, $group:literal, $plural:literal, $scope:ident, { $($field:ident: $type:ty),+ }) => {
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[serde(default)]
        #[non_exhaustive]
        pub struct $name {
            pub metadata: ObjectMeta,
            $(pub $field: $type,)+
        }

        impl Resource for $name {
            const API_VERSION: &'static str = concat!($group, "/v1");
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($name);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = k8s_openapi::$scope;
        }

        impl Metadata for $name {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut object = serializer.serialize_map(None)?;
                object.serialize_entry("apiVersion", Self::API_VERSION)?;
                object.serialize_entry("kind", Self::KIND)?;
                object.serialize_entry("metadata", &self.metadata)?;
                $(object.serialize_entry(stringify!($field), &self.$field)?;)+
                object.end()
            }
        }
    };
}

kind!(ClusterTrustBundle, "certificates.k8s.io", "clustertrustbundles", ClusterResourceScope, {
    spec: ClusterTrustBundleSpec
});
kind!(PodCertificateRequest, "certificates.k8s.io", "podcertificaterequests", NamespaceResourceScope, {
    spec: PodCertificateRequestSpec, status: Option<PodCertificateRequestStatus>
});
kind!(DeviceTaintRule, "resource.k8s.io", "devicetaintrules", ClusterResourceScope, {
    spec: DeviceTaintRuleSpec, status: Option<DeviceTaintRuleStatus>
});
kind!(StorageVersionMigration, "storagemigration.k8s.io", "storageversionmigrations", ClusterResourceScope, {
    spec: Option<StorageVersionMigrationSpec>, status: Option<StorageVersionMigrationStatus>
});

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct PodCertificateRequestSpec {
    pub signer_name: String,
    pub pod_name: String,
    #[serde(rename = "podUID")]
    pub pod_uid: String,
    pub service_account_name: String,
    #[serde(rename = "serviceAccountUID")]
    pub service_account_uid: String,
    pub node_name: String,
    #[serde(rename = "nodeUID")]
    pub node_uid: String,
    pub max_expiration_seconds: Option<i32>,
    #[serde(rename = "stubPKCS10Request")]
    pub stub: ByteString,
    pub unverified_user_annotations: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct DeviceTaintRuleSpec {
    pub device_selector: Option<DeviceTaintSelector>,
    pub taint: DeviceTaint,
}
