//! Applies a configuration: the fields that it names are set and owned. Fields that it stops naming are removed, unless
//! others own them.

use std::borrow::Cow;

use serde_json::Value;

use super::check::check;
use super::compare::{Changes, compare};
use super::conflict::{self, Conflict};
use super::element::equal;
use super::fields::{conform, fields};
use super::last_applied;
use super::managers::{Identity, Manager, Managers, Operation};
use super::merge::merge;
use super::prune::prune;
use super::types::Invalid;
use super::update::{Taken, Writer, each, release, strip};
use super::versions::Versions;
use crate::meta::Meta;
use crate::status::{Reason, Status};

/// The manager of fields that were set before the first apply.
const BEFORE: &str = "before-first-apply";

/// The result of an apply.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The new object, or `None` if it is unchanged.
    pub object: Option<Value>,
    /// The text of its `managedFields`.
    pub managed: String,
}

/// Applies `config` to `live`, whose managers are `managed`; both are in the writer's version. `live` is `None` if the
/// object does not exist. `force` takes over conflicting fields from their owners.
///
/// # Errors
/// 409 with a cause for each field that another manager owns with a different value. As upstream, 400 or 500 if
/// `config` does not fit the schema.
pub fn apply<V: Versions>(
    versions: &V,
    live: Option<&Value>,
    config: &Value,
    managed: &str,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Applied, Status> {
    if config.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let failed = |text: String| Status { reason: Reason::Unknown, message: text, ..Status::internal("") };
    let about = || {
        let (group, version) = writer.api_version.split_once('/').unwrap_or(("", writer.api_version));
        let kind = config.get("kind").and_then(Value::as_str).unwrap_or_default();
        let version = if group.is_empty() { format!("/{version}") } else { writer.api_version.to_owned() };
        format!("{}/{}; {version}, Kind={kind}", Meta::of(config).namespace(), Meta::of(config).name())
    };
    let Some(ty) = versions.root(writer.api_version) else {
        return Err(failed(format!("no corresponding type for {}", writer.api_version)));
    };
    check(ty, config).map_err(|text| failed(format!("failed to create typed patch object ({}): {text}", about())))?;
    let blank = versions.blank();
    let work = Work { versions, live: live.unwrap_or(&blank), blank: &blank, config, managed, writer };
    let mut result = work.attempt(force);
    if let Err(Failure::Conflicts(conflicts)) = result {
        result = match last_applied::ignore_client_side(ty, work.live, writer, conflicts) {
            Some(conflicts) => Err(Failure::Conflicts(conflicts)),
            // Client-side apply owned these fields under another manager name.
            None => work.attempt(true),
        };
    }
    let mut applied = result.map_err(|failure| match failure {
        Failure::Conflicts(conflicts) => conflict::status(conflicts),
        Failure::Invalid(error) => failed(format!("failed to create typed live object ({}): {error}", about())),
        Failure::Managers(error) => failed(format!("failed to decode managed fields: {error}")),
    })?;
    last_applied::renew(&mut applied, work.live, config, writer);
    Ok(applied)
}

enum Failure<'a> {
    Conflicts(Vec<Conflict<'a>>),
    Invalid(Invalid),
    Managers(String),
}

impl From<Invalid> for Failure<'_> {
    fn from(error: Invalid) -> Self {
        Self::Invalid(error)
    }
}

struct Work<'a, V> {
    versions: &'a V,
    live: &'a Value,
    blank: &'a Value,
    config: &'a Value,
    managed: &'a str,
    writer: &'a Writer<'a>,
}

impl<'a, V: Versions> Work<'a, V> {
    fn attempt(&self, force: bool) -> Result<Applied, Failure<'a>> {
        let (versions, writer, live) = (self.versions, self.writer, self.live);
        let version = writer.api_version;
        let ty = versions.root(version).ok_or_else(|| Invalid(format!("no type in {version}")))?;
        let mut managers = self.managers()?;
        let identity = writer.identity(Operation::Apply);
        let last = managers.position(&identity).map(|at| managers.list.remove(at));
        let mut wanted = fields(ty, self.config)?;
        versions.reset().apply(&mut wanted);
        let dropped = last.clone().filter(|last| !wanted.covers(&last.fields()));
        let own = managers.list.len();
        managers.list.push(Manager::new(identity, "", wanted));
        if let Some(last) = last {
            managers.list[own].time = last.time;
        }

        let mut merged = merge(ty, live.clone(), self.config)?;
        if let Some(last) = dropped {
            let then = (&last.fields(), &*last.identity.api_version);
            merged = prune(versions, merged, version, then, &managers)?;
        }
        // The applier owns every field that the configuration names, whatever the merge did; only others lose fields.
        let mut mine = managers.list.remove(own);
        let Changes { removed, modified, added } = compare(ty, live, &merged)?;
        let taken = Taken::of(versions, removed, modified.union(added));
        if !force {
            let mut conflicts = Vec::new();
            each(versions, (live, &merged), version, &taken, &mut managers, |_, manager, taken| {
                let fields = taken.map(|taken| manager.fields().common(&taken.set));
                if let Some(fields) = fields.filter(|fields| !fields.is_empty()) {
                    conflicts.push(Conflict { manager: manager.identity.clone(), fields });
                }
            })?;
            if !conflicts.is_empty() {
                return Err(Failure::Conflicts(conflicts));
            }
        }
        release(versions, (live, &merged), version, &taken, &mut managers, None)?;
        drop(taken);

        let changed = !equal(live, &merged);
        let mut fields = mine.fields();
        strip(&mut fields);
        mine.set_fields(fields);
        if changed {
            mine.time = Cow::Borrowed(writer.now);
        }
        managers.list.push(mine);
        managers.list.retain(|manager| !manager.owns_nothing());
        Ok(Applied { object: changed.then_some(merged), managed: managers.text() })
    }

    /// The managers before this apply. If the object has none, its fields are assigned to [`BEFORE`].
    fn managers(&self) -> Result<Managers<'a>, Failure<'a>> {
        let (versions, writer) = (self.versions, self.writer);
        let mut managers = Managers::read(self.managed).map_err(Failure::Managers)?;
        if let (true, Some(ty)) = (managers.list.is_empty(), versions.root(writer.api_version)) {
            let Changes { removed, modified, added } = compare(ty, self.blank, self.live)?;
            let set = Taken::of(versions, removed, modified.union(added)).set;
            if !set.is_empty() {
                let identity = Identity { name: Cow::Borrowed(BEFORE), ..writer.identity(Operation::Update) };
                managers.list.push(Manager::new(identity, writer.now, set));
            }
        }
        for manager in &mut managers.list {
            let Some(ty) = versions.root(&manager.identity.api_version) else { continue };
            let mut fields = manager.fields();
            if conform(ty, &mut fields) {
                manager.set_fields(fields);
            }
        }
        Ok(managers)
    }
}
