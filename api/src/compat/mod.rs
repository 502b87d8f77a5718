//! Names of earlier releases, kept so that code written against them compiles.

pub mod patch;

use std::sync::Arc;

use crate::kinds::{Kind, Subresource, by_gvk};
use crate::schema::{Field, Message};

impl Message {
    /// Calls `visit` for every JSON member in output order.
    pub fn visit_flat(&self, visit: &mut impl FnMut(&'static Field)) {
        self.flat().for_each(visit);
    }
}

impl Subresource {
    /// Returns the kind of the body, if it is built in. [`Kind::body_of`] also covers custom resources.
    #[doc(hidden)]
    pub fn body(&self) -> Option<&'static Kind> {
        by_gvk(self.group, self.version, self.kind).map(Arc::as_ref)
    }
}

pub mod discovery {
    use serde_json::Value;

    use crate::discovery::{Aggregated, aggregated, aggregated_version};
    use crate::kinds::Kinds;

    /// Returns the aggregated discovery document of the built-in groups (`GET /apis`).
    pub fn aggregated_groups(form: Aggregated) -> Value {
        let kinds = Kinds::built_in();
        aggregated(&kinds.groups(), form, |group, version| aggregated_version(kinds, group, version))
    }
}

pub mod kinds {
    use std::sync::Arc;

    use crate::kinds::{Kind, Kinds};

    /// Returns the built-in groups other than core, each with its versions, the preferred one first.
    pub fn groups() -> Vec<(&'static str, Vec<&'static str>)> {
        Kinds::built_in().groups()
    }

    /// Returns the built-in kinds of a group and version, sorted by resource name.
    pub fn in_version(group: &str, version: &str) -> Vec<&'static Kind> {
        Kinds::built_in().in_version(group, version).into_iter().map(Arc::as_ref).collect()
    }
}

pub mod validate {
    use serde_json::Value;

    use crate::kinds::Kind;
    use crate::status::FieldError;
    use crate::validate::change;

    /// The errors of [`change`] for the approval subresource of a CertificateSigningRequest.
    pub fn certificate_approval(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
        change(kind, "approval", new, old).errors
    }
}

#[cfg(test)]
mod tests {
    use crate::discovery::{Aggregated, aggregated_groups};
    use crate::kinds::{KINDS, groups, in_version};

    #[test]
    fn built_in_subresources_know_their_body() {
        for kind in KINDS.iter() {
            for subresource in kind.subresources() {
                assert_eq!(subresource.body(), kind.body_of(subresource).as_deref(), "{kind}: {}", subresource.name);
            }
        }
    }

    #[test]
    fn groups_omit_core_and_lead_with_the_preferred_version() {
        assert!(groups().contains(&("autoscaling", vec!["v2", "v1"])));
        assert!(groups().iter().all(|(group, _)| !group.is_empty()));
    }

    #[test]
    fn kinds_of_a_version_are_sorted_by_resource() {
        let resources: Vec<_> = in_version("batch", "v1").into_iter().map(|kind| kind.resource()).collect();
        assert_eq!(resources, ["cronjobs", "jobs"]);
    }

    #[test]
    fn aggregated_discovery_lists_every_group() {
        let document = aggregated_groups(Aggregated::V2Beta1);
        assert_eq!(document["apiVersion"], "apidiscovery.k8s.io/v2beta1");
        assert_eq!(document["items"].as_array().map(Vec::len), Some(groups().len()));
    }
}
