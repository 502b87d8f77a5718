//! The variables of admission expressions: webhook match conditions and admission policies.

use crate::environment::Environment;
use crate::schema::Schema;
use crate::types::Type;

/// Selects the variables that exist besides `object`, `oldObject`, `request` and `namespaceObject`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionVariables {
    /// `params`, for policies with parameters.
    pub params: bool,
    /// `authorizer` and `authorizer.requestResource`.
    pub authorizer: bool,
    /// `variables`, which has no field yet: the variables of a policy are declared one by one as `variables.NAME`.
    pub variables: bool,
}

impl Environment {
    /// The environment of admission expressions. Mutating policies also need [`Environment::with_patches`].
    pub fn admission(variables: AdmissionVariables) -> Self {
        let mut environment = Self::new()
            .variable("object", Schema::any())
            .variable("oldObject", Schema::any())
            .variable("namespaceObject", namespace())
            .variable("request", request());
        if variables.params {
            environment = environment.variable("params", Schema::any());
        }
        if variables.authorizer {
            environment = environment
                .variable("authorizer", Schema::of(Type::authorizer()))
                .variable("authorizer.requestResource", Schema::of(Type::resource_check()));
        }
        if variables.variables {
            environment = environment.variable("variables", object("kubernetes.variables", []));
        }
        environment
    }
}

fn object<const N: usize>(name: &str, fields: [(&str, Schema); N]) -> Schema {
    Schema::object(name, fields.map(|(name, schema)| (name.to_owned(), schema)))
}

fn text() -> Schema {
    Schema::string(0)
}

fn texts() -> Schema {
    Schema::list(text(), -1)
}

/// `AdmissionRequest` without `uid` and the objects, which have variables of their own.
fn request() -> Schema {
    let kind = || object("kubernetes.GroupVersionKind", [("group", text()), ("version", text()), ("kind", text())]);
    let resource =
        || object("kubernetes.GroupVersionResource", [("group", text()), ("version", text()), ("resource", text())]);
    let user =
        [("username", text()), ("uid", text()), ("groups", texts()), ("extra", Schema::map(text(), texts(), -1))];
    let fields = [
        ("kind", kind()),
        ("resource", resource()),
        ("subResource", text()),
        ("requestKind", kind()),
        ("requestResource", resource()),
        ("requestSubResource", text()),
        ("name", text()),
        ("namespace", text()),
        ("operation", text()),
        ("userInfo", object("kubernetes.UserInfo", user)),
        ("dryRun", Schema::bool()),
        ("options", Schema::any()),
    ];
    object("kubernetes.AdmissionRequest", fields)
}

fn namespace() -> Schema {
    let labels = || Schema::map(text(), text(), -1);
    let condition = [
        ("status", text()),
        ("type", text()),
        ("lastTransitionTime", Schema::timestamp()),
        ("message", text()),
        ("reason", text()),
    ];
    let metadata = [
        ("name", text()),
        ("generateName", text()),
        ("namespace", text()),
        ("labels", labels()),
        ("annotations", labels()),
        ("UID", text()),
        ("creationTimestamp", Schema::timestamp()),
        ("deletionGracePeriodSeconds", Schema::int()),
        ("deletionTimestamp", Schema::timestamp()),
        ("generation", Schema::int()),
        ("resourceVersion", text()),
        ("finalizers", texts()),
    ];
    let status =
        [("conditions", Schema::list(object("kubernetes.NamespaceCondition", condition), -1)), ("phase", text())];
    let fields = [
        ("metadata", object("kubernetes.NamespaceMetadata", metadata)),
        ("spec", object("kubernetes.NamespaceSpec", [("finalizers", texts())])),
        ("status", object("kubernetes.NamespaceStatus", status)),
    ];
    object("kubernetes.Namespace", fields)
}
