//! The auto-registration controller: maintains an APIService for each local group version. The leader runs it, fenced
//! by its term.
//!
//! Those of built-in versions are updated once per term, and those of CRDs continuously. Both are recreated when
//! missing. An APIService without the `automanaged` label is never changed, even if it takes a group version away from
//! a CRD.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pintle_api::kinds::Kinds;
use pintle_api::meta::Meta;
use pintle_api::status::{Reason, Status};
use pintle_api::{strategy, tree};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use serde_json::{Value, json};

use crate::aggregation::{API_SERVICES, GROUP, priorities};
use crate::context::Ctx;
use crate::registry::crd::CRDS;
use crate::registry::{DeleteOptions, WriteOptions, now};
use crate::storage::keys;
use crate::storage::watch_cache::{Interest, Next, Watcher};

/// Upstream's label for auto-registered APIServices, and its two values.
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
const AT_START: &str = "onstart";
const ALWAYS: &str = "true";

/// An action on an APIService.
#[derive(Debug, PartialEq)]
enum Step {
    Create(Value),
    /// Name and new spec.
    Change(String, Value),
    /// Name and uid.
    Delete(String, String),
    /// Only set its `Available` condition.
    MarkAvailable(String),
}

/// Runs until dropped.
pub(crate) async fn run(ctx: &Ctx, term: u64) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let mut is_start = true;
    loop {
        match follow(ctx, term, &mut is_start).await {
            Ok(()) => backoff.reset(),
            Err(error) => tracing::warn!(error = %Chain(&error), "APIService auto-registration failed, will retry"),
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

/// Watches APIServices and CRDs until the cache is refilled.
async fn follow(ctx: &Ctx, term: u64, is_start: &mut bool) -> Result<(), Status> {
    let (Some(kind), options) = (API_SERVICES.kind(), WriteOptions::fenced(term)) else { return Ok(()) };
    let slots = [Some(kind), CRDS.kind()].map(|kind| kind.and_then(|kind| keys::slot(kind)));
    let [Some(services), Some(definitions)] = slots else { return Ok(()) };
    ctx.registry.catch_up().await?;
    let watch = |slot| ctx.cache.watch_from_now(slot, Interest::All).1;
    let (services, definitions) = (watch(services), watch(definitions));
    loop {
        let present: Vec<Arc<Value>> = ctx.cache.list(kind, "").iter().map(|object| object.tree()).collect();
        let mut result = Ok(());
        for step in plan(&ctx.registry.kinds(), &present, *is_start) {
            let done = carry_out(ctx, step, &options).await;
            result = result.and(done);
        }
        result?;
        *is_start = false;
        tokio::select! {
            () = services.ready() => (),
            () = definitions.ready() => (),
        }
        if !(drained(&services) && drained(&definitions)) {
            return Ok(());
        }
    }
}

/// Drains the pending events. Returns false if the watcher has ended.
fn drained(watcher: &Watcher) -> bool {
    loop {
        match watcher.take() {
            Next::Event(_) => (),
            Next::Idle { .. } => return true,
            Next::Ended => return false,
        }
    }
}

/// Returns the label and spec of each local APIService, by name.
fn wanted(kinds: &Kinds) -> BTreeMap<String, (&'static str, Value)> {
    let groups = kinds.groups();
    let own = groups.iter().filter(|(group, _)| *group != GROUP);
    let versions = own.flat_map(|(group, versions)| versions.iter().map(move |version| (*group, *version)));
    let service = |(group, version): (&str, &str)| {
        let (of_group, of_version) = priorities::of(group, version);
        let spec = json!({
            "group": group, "version": version, "groupPriorityMinimum": of_group, "versionPriority": of_version,
        });
        let label = if priorities::is_custom(group, version) { ALWAYS } else { AT_START };
        (format!("{version}.{group}"), (label, spec))
    };
    std::iter::once(("", "v1")).chain(versions).map(service).collect()
}

fn plan(kinds: &Kinds, present: &[Arc<Value>], is_start: bool) -> Vec<Step> {
    let mut wanted = wanted(kinds);
    let mut steps = Vec::new();
    for service in present {
        let meta = Meta::of(service);
        let (name, wish) = (meta.name().to_owned(), wanted.remove(meta.name()));
        let is_ours = match meta.label(MANAGED) {
            Some(ALWAYS) => true,
            Some(AT_START) => is_start,
            _ => false,
        };
        steps.extend(match wish {
            _ if meta.is_deleting() => None,
            None if is_ours => Some(Step::Delete(name, meta.uid().to_owned())),
            Some((_, spec)) if is_ours && !says(service, &spec) => Some(Step::Change(name, spec)),
            _ => strategy::local_condition(&mut Value::clone(service), now()).then_some(Step::MarkAvailable(name)),
        });
    }
    steps.extend(wanted.into_iter().map(|(name, (label, spec))| {
        Step::Create(json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": { "name": name, "labels": { MANAGED: label } }, "spec": spec,
        }))
    }));
    steps
}

/// Whether the APIService has this spec and no more.
fn says(service: &Value, spec: &Value) -> bool {
    let fields = spec.as_object().into_iter().flatten();
    let mut same = fields.map(|(key, value)| match value.as_str() {
        Some(text) => tree::text(service, &format!("/spec/{key}")) == text,
        None => service["spec"].get(key) == Some(value),
    });
    same.all(|same| same) && !service["spec"]["service"].is_object()
}

async fn carry_out(ctx: &Ctx, step: Step, options: &WriteOptions) -> Result<(), Status> {
    let Some(kind) = API_SERVICES.kind() else { return Ok(()) };
    let registry = &ctx.registry;
    let done = match step {
        Step::Create(service) => registry.create(kind, "", service, options).await.map(drop),
        Step::Change(name, spec) => {
            let change = |old: &Value| {
                let mut new = old.clone();
                tree::set(&mut new, "spec", spec.clone());
                Ok(new)
            };
            registry.update_with(kind, "", &name, "", change, options).await.map(drop)
        }
        Step::Delete(name, uid) => {
            let how = DeleteOptions { uid: Some(uid), ..DeleteOptions::default() };
            registry.delete(kind, "", &name, &how, options).await.map(drop)
        }
        Step::MarkAvailable(name) => {
            let change = |old: &Value| {
                let mut new = old.clone();
                strategy::local_condition(&mut new, now());
                Ok(new)
            };
            registry.update_with(kind, "", &name, "status", change, options).await.map(drop)
        }
    };
    match done {
        // Another writer won. Its change arrives as an event.
        Err(status) if matches!(status.reason, Reason::AlreadyExists | Reason::NotFound | Reason::Conflict) => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(steps: Vec<Step>) -> Vec<Arc<Value>> {
        let object = |step| match step {
            Step::Create(mut service) => {
                strategy::local_condition(&mut service, now());
                Arc::new(service)
            }
            other => panic!("{other:?}"),
        };
        steps.into_iter().map(object).collect()
    }

    #[test]
    fn built_in_versions_get_local_apiservices_editable_until_restart() {
        let kinds = Kinds::built_in();
        let mut present = created(plan(kinds, &[], true));
        let apps = present.iter().position(|one| one["metadata"]["name"] == "v1.apps").expect("there");
        assert_eq!(present[apps]["metadata"]["labels"][MANAGED], "onstart");
        assert_eq!(present[apps]["spec"]["groupPriorityMinimum"], 17_800);
        assert_eq!(present[apps]["status"]["conditions"][0]["reason"], "Local");
        assert!(!present.iter().any(|one| one["spec"]["group"] == GROUP));
        assert_eq!(plan(kinds, &present, true), []);

        let mut changed = Value::clone(&present[apps]);
        changed["spec"]["versionPriority"] = json!(7);
        present[apps] = Arc::new(changed);
        assert_eq!(plan(kinds, &present, false), []);
        assert!(matches!(&plan(kinds, &present, true)[..], [Step::Change(name, _)] if name == "v1.apps"));
    }

    #[test]
    fn crd_apiservices_are_deleted_with_crd_and_user_apiservices_stay() {
        let kinds = Kinds::built_in();
        let mut present = created(plan(kinds, &[], true));
        let service = |group: &str, labels: Value| {
            let service = json!({"metadata": {"name": format!("v1.{group}"), "uid": "u", "labels": labels},
                "spec": {"group": group, "version": "v1", "service": {"namespace": "a", "name": "b"}}});
            Arc::new(service)
        };
        present.push(service("gone.example.com", json!({ MANAGED: "true" })));
        present.push(service("theirs.example.com", json!({})));
        assert_eq!(plan(kinds, &present, false), [Step::Delete("v1.gone.example.com".into(), "u".into())]);
    }
}
