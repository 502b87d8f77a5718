//! Field ownership across the versions of a CRD that has a conversion webhook.
//!
//! Every field manager owns fields in the version that it wrote, so a write is compared in each of those versions. That
//! computation is synchronous and cannot call the webhook. It runs against the results so far, and notes the first one
//! that is missing. The caller then discards the outcome, adds the webhook's result, and runs it again.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pintle_api::apply::{self, Applied, Invalid, Writer};
use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use serde_json::Value;

use crate::Definition;
use crate::apply::CustomVersions;
use crate::version::Served;

/// An object to convert.
#[derive(Debug, PartialEq)]
#[non_exhaustive]
pub struct Request {
    pub object: Value,
    /// The desired `apiVersion`.
    pub to: String,
}

/// The webhook's results for one write.
#[derive(Debug)]
pub struct Conversions {
    served: Served,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    known: Vec<(Request, Value)>,
    missing: Option<Request>,
}

impl Conversions {
    pub fn new(definition: &Definition) -> Self {
        let served = definition.versions.first().map(|version| Arc::clone(&version.served_schemas));
        Self { served: served.unwrap_or_default(), state: Mutex::default() }
    }

    /// As [`apply::apply`].
    ///
    /// # Errors
    /// The same.
    pub fn apply(
        &self,
        kind: &Kind,
        live: Option<&Value>,
        config: &Value,
        managed: &str,
        writer: &Writer<'_>,
        force: bool,
    ) -> Result<Applied, Status> {
        apply::apply(&self.versions(kind, writer), live, config, managed, writer, force)
    }

    /// As [`apply::update`].
    ///
    /// # Errors
    /// The same.
    pub fn update(
        &self,
        kind: &Kind,
        old: Option<&Value>,
        new: &Value,
        managed: &str,
        writer: &Writer<'_>,
    ) -> Result<Option<String>, Invalid> {
        apply::update(&self.versions(kind, writer), old, new, managed, writer)
    }

    /// The conversion that the last run lacked. If there is one, the outcome of that run is wrong.
    pub fn take_missing(&self) -> Option<Request> {
        self.state().missing.take()
    }

    /// Adds the webhook's result, without the fields that its version does not have.
    pub fn add(&self, request: Request, mut converted: Value) {
        if let Some((_, schema)) = self.served.iter().find(|(version, _)| *version == request.to) {
            schema.prune(&mut converted);
        }
        self.state().known.push((request, converted));
    }

    fn versions<'a>(&'a self, kind: &'a Kind, writer: &Writer<'a>) -> Converted<'a> {
        Converted { versions: CustomVersions::of(&self.served, kind, writer), conversions: self }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Converted<'a> {
    versions: CustomVersions<'a>,
    conversions: &'a Conversions,
}

impl<'a> apply::Versions for Converted<'a> {
    type Type = <CustomVersions<'a> as apply::Versions>::Type;

    fn root(&self, api_version: &str) -> Option<Self::Type> {
        self.versions.root(api_version)
    }

    fn convert(&self, object: &Value, _from: &str, to: &str) -> Option<Value> {
        // The webhook need not know a version that is no longer served.
        self.root(to)?;
        let mut state = self.conversions.state();
        let known = state.known.iter().find(|(request, _)| request.to == to && request.object == *object);
        let converted = known.map(|(_, converted)| converted.clone());
        if converted.is_none() {
            state.missing.get_or_insert_with(|| Request { object: object.clone(), to: to.to_owned() });
        }
        converted
    }

    fn blank(&self) -> Value {
        self.versions.blank()
    }

    fn reset(&self) -> apply::Reset {
        self.versions.reset()
    }
}
