//! Names of earlier releases, kept so that code written against them compiles.

pub mod claims {
    use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

    #[deprecated(note = "renamed to `NodeLabels`")]
    pub type Place<'n> = crate::claims::NodeLabels<'n>;

    #[deprecated(note = "renamed to `is_reserved_for`")]
    pub fn is_promised(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
        crate::claims::is_reserved_for(volume, claim)
    }
}

pub mod gateways {
    #[deprecated(note = "renamed to `GatewayConfig`")]
    pub type Gate = crate::gateways::GatewayConfig;
}
