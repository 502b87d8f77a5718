//! [`Definition`]: a parsed CRD, from which requests are served.

use std::sync::Arc;

use pintle_api::kinds::{CustomKind, Kind, Rules};
use pintle_api::meta::Meta;
use pintle_api::tree;
use serde_json::{Value, json};

use crate::conditions;
use crate::schema::{CompileError, Schema};
use crate::version::{Served, Version};

/// Whether objects live in namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Namespaced,
}

/// The names of a custom resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub list_kind: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
}

impl Names {
    fn read(names: &Value) -> Self {
        let text = |key: &str| tree::text(names, key).to_owned();
        let texts = |key: &str| tree::list(names, key).iter().filter_map(Value::as_str).map(str::to_owned).collect();
        Self {
            plural: text("/plural"),
            singular: text("/singular"),
            kind: text("/kind"),
            list_kind: text("/listKind"),
            short_names: texts("/shortNames"),
            categories: texts("/categories"),
        }
    }
}

/// Why a stored CRD cannot be served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("no version of the CRD is marked as storage version")]
    NoStorage,
    #[error("schema of version {version}")]
    Schema {
        version: String,
        #[source]
        source: CompileError,
    },
}

/// A CRD, compiled for serving requests. Versions are shared; the rest is small.
#[derive(Clone, Debug)]
pub struct Definition {
    /// `plural.group`
    pub name: String,
    pub uid: String,
    pub group: String,
    pub scope: Scope,
    /// The requested names (`spec.names`).
    pub names: Names,
    /// The accepted names, under which requests are served.
    pub accepted: Names,
    /// Whether its names were accepted and it is served.
    pub established: bool,
    /// The CRD is terminating: its custom resources are being deleted, and no new ones may be created.
    pub deleting: bool,
    /// `spec.conversion.webhook`, if a webhook converts the objects.
    pub webhook: Option<Arc<Value>>,
    /// In the order of `spec.versions`.
    pub versions: Vec<Arc<Version>>,
}

impl Definition {
    /// Parses a CRD that was validated when it was written.
    ///
    /// # Errors
    /// The CRD was stored by a server with other rules, and cannot be served.
    pub fn parse(crd: &Value) -> Result<Self, ParseError> {
        let spec = crd.get("spec").unwrap_or(&Value::Null);
        let versions = tree::list(spec, "/versions");
        if !versions.iter().any(|version| tree::flag(version, "/storage")) {
            return Err(ParseError::NoStorage);
        }
        let mut schemas: Vec<Arc<Schema>> = Vec::with_capacity(versions.len());
        for (index, version) in versions.iter().enumerate() {
            // Versions often have the same schema; it is compiled once.
            let same = versions[..index].iter().position(|other| other.get("schema") == version.get("schema"));
            schemas.push(match same {
                Some(same) => schemas[same].clone(),
                None => Arc::new(schema(spec, version)?),
            });
        }
        let group = tree::text(spec, "/group");
        let served = versions.iter().zip(&schemas).filter(|(version, _)| tree::flag(version, "/served"));
        let served: Served = served
            .map(|(version, schema)| (format!("{group}/{}", tree::text(version, "/name")), schema.clone()))
            .collect();
        let parsed = versions.iter().zip(schemas);
        let parsed = parsed.map(|(version, schema)| Arc::new(Version::read(spec, version, schema, served.clone())));
        let is_webhook = tree::text(spec, "/conversion/strategy") == "Webhook";
        Ok(Self {
            name: Meta::of(crd).name().to_owned(),
            uid: Meta::of(crd).uid().to_owned(),
            group: group.to_owned(),
            scope: if tree::text(spec, "/scope") == "Cluster" { Scope::Cluster } else { Scope::Namespaced },
            names: Names::read(spec.get("names").unwrap_or(&Value::Null)),
            accepted: Names::read(crd.pointer("/status/acceptedNames").unwrap_or(&Value::Null)),
            established: conditions::is_true(crd, "Established"),
            deleting: Meta::of(crd).is_deleting(),
            webhook: tree::at(spec, "/conversion/webhook").filter(|_| is_webhook).cloned().map(Arc::new),
            versions: parsed.collect(),
        })
    }

    pub fn version(&self, name: &str) -> Option<&Arc<Version>> {
        self.versions.iter().find(|version| version.name == name)
    }

    /// The version in which objects are stored.
    pub fn storage(&self) -> Option<&Arc<Version>> {
        self.versions.iter().find(|version| version.storage)
    }

    /// The kinds of the served versions.
    pub fn kinds(&self) -> Vec<Arc<Kind>> {
        self.versions.iter().filter(|version| version.served).map(|version| self.kind(version)).collect()
    }

    /// The kind of one version, under the accepted names.
    pub fn kind(&self, version: &Arc<Version>) -> Arc<Kind> {
        let Names { plural, singular, kind, list_kind, short_names, categories } = self.accepted.clone();
        let named = CustomKind {
            group: self.group.clone(),
            version: version.name.clone(),
            kind,
            list_kind,
            resource: plural,
            singular,
            short_names,
            categories,
            namespaced: self.scope == Scope::Namespaced,
            has_status: version.has_status,
            has_scale: Rules::scale(&**version).is_some(),
        };
        Arc::new(Kind::custom(named, version.clone()))
    }
}

fn schema(spec: &Value, version: &Value) -> Result<Schema, ParseError> {
    let schema = tree::at(version, "/schema/openAPIV3Schema");
    match schema.map(Schema::compile) {
        Some(Ok(schema)) => Ok(schema),
        // Old CRDs may set `preserveUnknownFields`, and then have a non-structural schema or none.
        Some(Err(_)) | None if tree::flag(spec, "/preserveUnknownFields") => Ok(Schema::anything()),
        Some(Err(source)) => Err(ParseError::Schema { version: tree::text(version, "/name").to_owned(), source }),
        None => Ok(Schema::compile(&json!({"type": "object"})).unwrap_or_else(|_| Schema::anything())),
    }
}

/// Prepares a new CRD for storage: resets its status, which the server owns.
pub fn prepare_create(crd: &mut Value) {
    tree::set(crd, "status", json!({"acceptedNames": {"plural": "", "kind": ""}}));
    store_version(crd);
}

/// Prepares an updated CRD for storage: keeps the old status and records a new storage version.
pub fn prepare_update(new: &mut Value, old: &Value) {
    tree::set(new, "status", old.get("status").cloned().unwrap_or_else(|| json!({})));
    store_version(new);
}

/// Adds the storage version to `status.storedVersions`.
fn store_version(crd: &mut Value) {
    let storage = tree::list(crd, "/spec/versions").iter().find(|version| tree::flag(version, "/storage"));
    let Some(name) = storage.and_then(|version| version.get("name")).cloned() else { return };
    let mut stored = tree::list(crd, "/status/storedVersions").to_vec();
    if !stored.contains(&name) {
        stored.push(name);
    }
    if let Some(status) = tree::object(crd, "status") {
        tree::set(status, "storedVersions", stored);
    }
}
