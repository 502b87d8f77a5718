//! Patch: an update whose new object is computed from the stored one.
//!
//! A patch without a resourceVersion is reapplied after a conflict ([`limits::PATCH_RETRIES`]). The result is decoded
//! like any request body, so a patch cannot store anything that a PUT could not. Large patches go through the
//! [`cpu_queue`], so that they do not delay other requests.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use pintle_api::codec::{self, FieldValidation};
use pintle_api::kinds::Kind;
use pintle_api::meta::Meta;
use pintle_api::patch::{self, PatchError};
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;
use serde_json::Value;

use super::create::Origin;
use super::managed_fields::{Changed, Writer};
use super::update::{Old, Target};
use super::{Registry, WriteOptions, Written, check_identity, invalid, metadata_path};
use crate::types::UserInfo;
use crate::{cpu_queue, limits};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    Json,
    Merge,
    Strategic,
    /// Server-side apply.
    Apply,
}

impl PatchKind {
    pub const MEDIA_TYPES: [(&'static str, Self); 4] = [
        ("application/json-patch+json", Self::Json),
        ("application/merge-patch+json", Self::Merge),
        ("application/strategic-merge-patch+json", Self::Strategic),
        ("application/apply-patch+yaml", Self::Apply),
    ];

    /// The patch media types for custom resources, which lack the metadata for strategic merge patch.
    pub const WITHOUT_TABLES: [&'static str; 3] =
        [Self::MEDIA_TYPES[0].0, Self::MEDIA_TYPES[1].0, Self::MEDIA_TYPES[3].0];

    /// # Errors
    /// 415 for any other media type.
    pub fn of_media_type(media_type: &str) -> Result<Self, Status> {
        let found = Self::MEDIA_TYPES.iter().find(|(name, _)| *name == media_type);
        let names = Self::MEDIA_TYPES.map(|(name, _)| name);
        found.map(|(_, kind)| *kind).ok_or_else(|| Status::unsupported_media_type(&names))
    }

    /// Applies `patch` to `object`.
    ///
    /// # Errors
    /// 422 or 400 if the patch does not apply. 415 for server-side apply, which is handled elsewhere.
    pub fn apply(self, kind: &Arc<Kind>, object: Value, patch: &Value) -> Result<Value, Status> {
        let result = match self {
            Self::Json => patch::json(object, patch),
            Self::Merge => patch::merge(object, patch),
            Self::Strategic => patch::strategic(object, patch, kind.schema()),
            Self::Apply => return Err(Status::unsupported_media_type(&[])),
        };
        result.map_err(|error: PatchError| error.to_status())
    }
}

/// A parsed patch request. Cheap to clone.
#[derive(Clone)]
pub struct Patch {
    pub kind: PatchKind,
    pub body: Arc<Value>,
    /// Messages about duplicate keys in the body.
    pub notes: Arc<[String]>,
    /// Size of its text.
    pub bytes: usize,
    /// Whether an apply takes over conflicting fields from other managers.
    pub force: bool,
}

impl Patch {
    /// Applies the patch to `old`. Only server-side apply works without an existing object.
    fn changed(&self, writer: &Writer, old: Option<&Old>) -> Result<Changed, Status> {
        let Some(old) = old.filter(|_| self.kind != PatchKind::Apply) else {
            return writer.apply(old, &self.body, self.force);
        };
        let object = if self.names_managers() { old.object.managed_tree() } else { Value::clone(&old.tree) };
        self.kind.apply(writer.kind(), object, &self.body).map(Changed::from)
    }

    /// Applies the patch to `old` and decodes the result like a request body. Also returns the warnings.
    async fn offload(
        self,
        user: &UserInfo,
        writer: Writer,
        old: Option<Old>,
        validation: FieldValidation,
    ) -> Result<(Changed, Vec<String>), Status> {
        let bytes = self.bytes + old.as_ref().map_or(0, |old| old.object.size());
        let run = || {
            let (patch, writer, old) = (self.clone(), writer.clone(), old.clone());
            cpu_queue::run_patch(user, bytes, move || {
                let changed = patch.changed(&writer, old.as_ref())?;
                // Types are checked, the order is canonical, unknown fields are reported.
                let decoded = codec::conform_patched(writer.kind(), changed.object, &patch.notes, validation);
                let decoded = decoded.map_err(|status| patch.undecodable(status))?;
                old.iter().try_for_each(|old| check_uid(writer.kind(), &decoded.object, &old.tree))?;
                Ok((Changed { object: decoded.object, ..changed }, decoded.warnings))
            })
        };
        writer.converting(run).await
    }

    /// The error for a result that does not decode. Unlike upstream's, it does not quote the object, which may be a
    /// Secret.
    fn undecodable(&self, status: Status) -> Status {
        match self.kind {
            PatchKind::Apply => status,
            _ => Status::invalid("", "", "", &[FieldError::invalid(&Path::new("patch"), "", status.message)]),
        }
    }

    /// Returns true if the patch refers to `managedFields`. Only then must the patched object include them.
    fn names_managers(&self) -> bool {
        const AT: &str = "/metadata/managedFields";
        let names = |operation: &Value| ["/path", "/from"].iter().any(|at| tree::text(operation, at).starts_with(AT));
        self.body.pointer(AT).is_some() || self.body.as_array().is_some_and(|operations| operations.iter().any(names))
    }
}

impl Registry {
    /// Patches an object. Server-side apply creates a missing object if the user may create it.
    ///
    /// # Errors
    /// As [`Registry::update`]. 409 for an apply conflict, 422 if the patch does not apply, 413 if it is too expensive.
    pub async fn patch(
        &self,
        target: Target<'_>,
        patch: Patch,
        validation: FieldValidation,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let Target { kind, namespace, name, subresource } = target;
        if patch.kind == PatchKind::Apply {
            check_applied(kind, &patch.body)?;
            check_keys(&patch.notes, validation)?;
        }
        let creates = patch.kind == PatchKind::Apply && subresource.is_empty();
        let warnings: Arc<Mutex<Vec<String>>> = Arc::default();
        let writer = Writer::new(self, target, options);
        let mut change = |old: Old| -> BoxFuture<'static, Result<Changed, Status>> {
            let (patch, user, writer) = (patch.clone(), options.user.clone(), writer.clone());
            let warnings = Arc::clone(&warnings);
            Box::pin(async move {
                let (changed, said) = patch.offload(&user, writer, Some(old), validation).await?;
                *warnings.lock() = said;
                Ok(changed)
            })
        };
        let result = match self.modify(target, &mut change, options, limits::PATCH_RETRIES).await {
            Err(status) if status.code == 404 && creates => {
                self.may_create(kind, namespace, name, &options.user)?;
                let (changed, said) = patch.offload(&options.user, writer, None, validation).await?;
                *warnings.lock() = said;
                check_identity(&changed.object, namespace, name)?;
                self.create_managed(kind, namespace, changed, Origin::Update, options).await
            }
            other => other,
        };
        result.map(|mut written| {
            written.warnings.splice(0..0, std::mem::take(&mut *warnings.lock()));
            written
        })
    }
}

/// In a patch, another UID is not a failed precondition but a change of an immutable field. Kubelets and controllers
/// recognize a recreated object by this error. An outdated resourceVersion takes precedence.
fn check_uid(kind: &Kind, patched: &Value, old: &Value) -> Result<(), Status> {
    let (new, old) = (Meta::of(patched), Meta::of(old));
    if new.uid().is_empty() || new.uid() == old.uid() || new.resource_version() != old.resource_version() {
        return Ok(());
    }
    Err(invalid(kind, old.name(), &[FieldError::immutable(&metadata_path("uid"), new.uid())]))
}

/// Checks the `apiVersion` and `kind` of an apply configuration. The name is optional, because kube-rs omits it for an
/// existing object.
fn check_applied(kind: &Kind, body: &Value) -> Result<(), Status> {
    let (version, wanted) = (tree::text(body, "/apiVersion"), kind.api_version());
    if version != wanted {
        return Err(Status::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {version}, expected: {wanted}"
        )));
    }
    let name = tree::text(body, "/kind");
    if name != kind.kind() {
        return Err(Status::bad_request(format!("the kind of the object ({name}) does not match the URL ({kind})")));
    }
    Ok(())
}

/// Under strict field validation, rejects duplicate keys in an apply configuration with upstream's YAML error.
fn check_keys(notes: &[String], validation: FieldValidation) -> Result<(), Status> {
    if notes.is_empty() || validation != FieldValidation::Strict {
        return Ok(());
    }
    let notes = notes.join("\n  ");
    // A key may be as long as the body.
    let notes = &notes[..notes.floor_char_boundary(pintle_api::limits::MESSAGE_BYTES_MAX)];
    Err(Status::bad_request(format!(
        "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  {notes}"
    )))
}
