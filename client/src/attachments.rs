//! Names of attached CSI volumes, shared by nodes, controllers and drivers. They match upstream's, so that any CSI
//! driver finds them. Pure.

use ring::digest::{SHA256, digest as hash};

/// The name of the VolumeAttachment of a volume and a node.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", digest(&format!("{handle}{driver}{node}")))
}

const PLUGIN: &str = "kubernetes.io/csi/";

/// The unique name of a CSI volume in a Node's status.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("{PLUGIN}{driver}^{handle}")
}

/// Splits such a name into the driver and the volume handle.
pub fn parse_unique_name(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(PLUGIN)?.split_once('^')
}

/// SHA-256 in hexadecimal digits.
pub fn digest(text: &str) -> String {
    hex::encode(hash(&SHA256, text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_attachers_and_kubelets_expect() {
        assert_eq!(unique_name("d", "h"), "kubernetes.io/csi/d^h");
        assert_eq!(parse_unique_name(&unique_name("d", "h^1")), Some(("d", "h^1")));
        assert_eq!(attachment_name("d", "h", "n"), format!("csi-{}", digest("hdn")));
        assert_eq!(digest("abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
