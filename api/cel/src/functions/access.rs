//! The authorizer library, see [`crate::Authorizer`].

use std::sync::Arc;

use pintle_api::names::Rule;

use super::{Row, library_value, strings::string};
use crate::authorizer::{Access, AccessCheck, Decision, Stage};
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::value::{Special, Value};

pub(super) const TABLE: &[Row] = &[
    ("path", "Authorizer.authorizer_path(string) Path", |_, args| {
        let path = required(args, "path")?;
        step(args, Stage::Path, |attributes| attributes.path = Some(path))
    }),
    ("group", "Authorizer.authorizer_group(string) Group", |_, args| {
        let group = string(args, 1)?.to_owned();
        step(args, Stage::Group, |attributes| attributes.group = group)
    }),
    ("serviceAccount", "Authorizer.authorizer_serviceaccount(string, string) Authorizer", |_, args| {
        let (namespace, name) = (string(args, 1)?.to_owned(), string(args, 2)?.to_owned());
        if !Rule::Subdomain.check(&name, false).is_empty() {
            return Err("Invalid service account name".into());
        }
        if !Rule::Label.check(&namespace, false).is_empty() {
            return Err("Invalid service account namespace".into());
        }
        step(args, Stage::Authorizer, |attributes| attributes.service_account = Some((namespace, name)))
    }),
    ("resource", "Group.groupcheck_resource(string) Resource", |_, args| {
        let resource = required(args, "resource")?;
        step(args, Stage::Resource, |attributes| attributes.resource = resource)
    }),
    ("subresource", "Resource.resourcecheck_subresource(string) Resource", |_, args| {
        narrow(args, |attributes| &mut attributes.subresource)
    }),
    ("namespace", "Resource.resourcecheck_namespace(string) Resource", |_, args| {
        narrow(args, |attributes| &mut attributes.namespace)
    }),
    ("name", "Resource.resourcecheck_name(string) Resource", |_, args| narrow(args, |attributes| &mut attributes.name)),
    ("fieldSelector", "Resource.authorizer_fieldselector(string) Resource", |_, args| {
        narrow(args, |attributes| &mut attributes.field_selector)
    }),
    ("labelSelector", "Resource.authorizer_labelselector(string) Resource", |_, args| {
        narrow(args, |attributes| &mut attributes.label_selector)
    }),
    ("check", "Path.pathcheck_check(string) Decision; Resource.resourcecheck_check(string) Decision", check),
    ("errored", "Decision.decision_errored() bool", |_, args| {
        decision(args).map(|decision| Value::Bool(decision.error.is_some()))
    }),
    ("error", "Decision.decision_error() string", |_, args| {
        decision(args).map(|decision| decision.error.clone().unwrap_or_default().into())
    }),
    ("allowed", "Decision.decision_allowed() bool", |_, args| {
        decision(args).map(|decision| Value::Bool(decision.allowed))
    }),
    ("reason", "Decision.decision_reason() string", |_, args| {
        decision(args).map(|decision| decision.reason.clone().into())
    }),
];

fn access<'v, 'a>(args: &'v [Value<'a>]) -> Result<&'v Access<'a>, Fault> {
    match library_value(args, 0) {
        Some(Special::Access(access)) => Ok(access),
        _ => Err(Fault::no_such_overload()),
    }
}

fn decision<'v>(args: &'v [Value<'_>]) -> Result<&'v Decision, Fault> {
    match &access(args)?.stage {
        Stage::Decided(decision) => Ok(decision),
        _ => Err(Fault::no_such_overload()),
    }
}

fn required(args: &[Value<'_>], what: &str) -> Result<String, Fault> {
    match string(args, 1)? {
        text if text.trim().is_empty() => Err(format!("{what} must not be empty").into()),
        text => Ok(text.to_owned()),
    }
}

fn step<'a>(args: &[Value<'a>], stage: Stage, change: impl FnOnce(&mut AccessCheck)) -> Outcome<'a> {
    let mut access = access(args)?.clone();
    change(Arc::make_mut(&mut access.attributes));
    Ok(Special::Access(Access { stage, ..access }).into())
}

fn narrow<'a>(args: &[Value<'a>], part: impl Fn(&mut AccessCheck) -> &mut String) -> Outcome<'a> {
    let text = string(args, 1)?.to_owned();
    step(args, Stage::Resource, |attributes| *part(attributes) = text)
}

fn check<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    let verb = string(args, 1)?.to_owned();
    let access = access(args)?;
    let attributes = AccessCheck { verb, ..(*access.attributes).clone() };
    let decision = access.authorizer.authorize(&attributes);
    Ok(Special::Access(Access { stage: Stage::Decided(decision), ..access.clone() }).into())
}
