//! The availability controller: sets the `Available` condition of each APIService with a Service, using upstream's
//! reasons. The leader runs it, fenced by its term, and all servers route by the result.
//!
//! An APIService is checked periodically, and when it, its Service or its endpoints change.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use pintle_api::meta::Meta;
use pintle_api::status::{Reason, Status};
use pintle_api::tree;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use prometheus::{IntCounterVec, Opts};
use serde_json::{Value, json};

use crate::aggregation::queue::SyncQueue;
use crate::aggregation::registrations::{Registrations, Route};
use crate::aggregation::{API_SERVICES, client, limits};
use crate::context::Ctx;
use crate::registry::WriteOptions;
use crate::storage::keys;
use crate::storage::lister::{CacheLister, GroupResource, Lister, SERVICES};
use crate::storage::watch_cache::{Interest, Next, Object};
use crate::subresources::conditions::set_condition;
use crate::webhook::Target;

const SLICES: GroupResource = GroupResource("discovery.k8s.io", "endpointslices");
const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// Counts transitions to unavailable, under the name that upstream's alerts read.
static LOSSES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let what = Opts::new("aggregator_unavailable_apiservice_total", "How often an aggregated API became unavailable.");
    let losses = IntCounterVec::new(what, &["name", "reason"]).expect("name and labels are valid");
    prometheus::register(Box::new(losses.clone())).expect("every name is there once");
    losses
});

/// Reason and message of a condition.
type Finding = (&'static str, String);

/// Runs until dropped.
pub(crate) async fn run(ctx: &Ctx, term: u64) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        match follow(ctx, term).await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "APIService availability controller failed, will retry")
            }
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

/// Watches APIServices, Services and EndpointSlices until the cache is refilled.
async fn follow(ctx: &Ctx, term: u64) -> Result<(), Status> {
    ctx.registry.catch_up().await?;
    let mut watchers = Vec::new();
    for res in [API_SERVICES, SERVICES, SLICES] {
        let Some(slot) = res.kind().and_then(|kind| keys::slot(kind)) else { return Ok(()) };
        watchers.push((res, ctx.cache.watch_from_now(slot, Interest::All).1));
    }
    let mut queue = SyncQueue::new(limits::CHECK_PERIOD);
    let registrations = ctx.aggregation.registrations(&ctx.cache);
    registrations.routes.iter().for_each(|route| queue.touch(&route.name));
    let sync = |name: String| async move { sync(ctx, term, &name).await }.boxed();
    loop {
        tokio::select! {
            () = queue.work(sync) => (),
            _ = futures::future::select_all(watchers.iter().map(|(_, watcher)| watcher.ready().boxed())) => (),
        }
        for (res, watcher) in &watchers {
            loop {
                match watcher.take() {
                    Next::Event(event) => {
                        // Read after the event, so that the registrations include its APIService.
                        let registrations = ctx.aggregation.registrations(&ctx.cache);
                        if registrations.routes.is_empty() {
                            continue;
                        }
                        // Ignore status-only changes, which this controller makes itself.
                        let before = event.previous.as_ref().filter(|_| *res == API_SERVICES);
                        if before.is_some_and(|old| old.tree().get("spec") == event.object.tree().get("spec")) {
                            continue;
                        }
                        concerned(&registrations, *res, &event.object).for_each(|route| queue.touch(&route.name));
                    }
                    Next::Idle { .. } => break,
                    Next::Ended => return Ok(()),
                }
            }
        }
        let registrations = ctx.aggregation.registrations(&ctx.cache);
        queue.retain(|name| registrations.named(name).is_some());
    }
}

/// Returns the routes whose availability `object` may affect.
fn concerned<'a>(
    registrations: &'a Registrations,
    res: GroupResource,
    object: &'a Object,
) -> impl Iterator<Item = &'a Arc<Route>> + use<'a> {
    let name = match res {
        SLICES => object.label(SERVICE_LABEL).unwrap_or_default(),
        _ => object.name(),
    };
    registrations.routes.iter().filter(move |route| match &route.target {
        _ if res == API_SERVICES => route.name == name,
        Ok(Target { service: Some((in_namespace, service)), .. }) => {
            (in_namespace.as_str(), service.as_str()) == (object.namespace(), name)
        }
        _ => false,
    })
}

/// Checks one APIService. Returns true if it is available and its condition is up to date.
async fn sync(ctx: &Ctx, term: u64, name: &str) -> bool {
    let registrations = ctx.aggregation.registrations(&ctx.cache);
    let Some(route) = registrations.named(name) else { return true };
    let (is_available, finding) = check_availability(ctx, route).await;
    if let Err(error) = write_condition(ctx, term, route, is_available, finding).await {
        tracing::warn!(name, error = %Chain(&error), "availability of an APIService not written, will retry");
        return false;
    }
    is_available
}

async fn check_availability(ctx: &Ctx, route: &Route) -> (bool, Finding) {
    let lister = CacheLister::new(Arc::clone(&ctx.cache), ctx.store.clone());
    let target = match &route.target {
        Ok(target) => target,
        Err(why) => return (false, ("FailedDiscoveryCheck", why.clone())),
    };
    if let Some(endpoint_problem) = endpoint_problem(&lister, target) {
        return (false, endpoint_problem);
    }
    let path = format!("/apis/{}/{}", route.group, route.version);
    let url = format!("https://{}{path}", target.authority);
    let (path, url) = (&path, &url);
    let attempt = |_| async move {
        match client::get(&ctx.hooks().webhooks, target, path, "application/json", "", limits::REQUEST_TIMEOUT).await {
            Ok(response) if response.code.is_success() => Ok(()),
            Ok(response) => Err(format!("bad status from {url}: {}", response.code.as_u16())),
            Err(why) => Err(format!("Get {url:?}: {why}")),
        }
    };
    match select_ok((0..limits::CHECK_TRIES).map(|number| attempt(number).boxed())).await {
        Ok(_) => (true, ("Passed", "all checks passed".into())),
        Err(why) => (false, ("FailedDiscoveryCheck", format!("failing or missing response from {url}: {why}"))),
    }
}

/// Returns the reason why the Service has no usable endpoints, judging only by API objects.
fn endpoint_problem(lister: &dyn Lister, target: &Target) -> Option<Finding> {
    let (namespace, name) = target.service.as_ref()?;
    let Some(service) = lister.get(SERVICES, namespace, name) else {
        return Some(("ServiceNotFound", format!("service/{name} in {namespace:?} is not present")));
    };
    if !matches!(tree::text(&service, "/spec/type"), "" | "ClusterIP") {
        return None;
    }
    let port = target.port;
    let found = tree::list(&service, "/spec/ports").iter().find(|one| one["port"] == port);
    let Some(found) = found else {
        return Some(("ServicePortError", format!("service/{name} in {namespace:?} is not listening on port {port}")));
    };
    let mut slices = lister.list(SLICES, Some(namespace));
    slices.retain(|slice| Meta::of(slice).label(SERVICE_LABEL) == Some(name.as_str()));
    if slices.is_empty() {
        return Some(("EndpointsNotFound", format!("cannot find endpointslices for service/{name} in {namespace:?}")));
    }
    let port = tree::text(found, "/name");
    let serves = |slice: &Arc<Value>| {
        tree::list(slice, "/endpoints").iter().any(|endpoint| endpoint["conditions"]["ready"] != false)
            && tree::list(slice, "/ports").iter().any(|one| tree::text(one, "/name") == port && !one["port"].is_null())
    };
    (!slices.iter().any(serves)).then(|| {
        let why =
            format!("endpointslices for service/{name} in {namespace:?} have no addresses with port name {port:?}");
        ("MissingEndpoints", why)
    })
}

/// Writes the condition if it has changed, unless the APIService now points to another server.
async fn write_condition(
    ctx: &Ctx,
    term: u64,
    route: &Route,
    is_available: bool,
    finding: Finding,
) -> Result<(), Status> {
    let Some(kind) = API_SERVICES.kind() else { return Ok(()) };
    let (reason, message) = finding;
    let status = if is_available { "True" } else { "False" };
    let condition = json!({ "type": "Available", "status": status, "reason": reason, "message": message });
    let is_news = |service: &Value| {
        let same = |one: &Value| ["type", "status", "reason", "message"].iter().all(|key| one[*key] == condition[*key]);
        let is_judged = Target::of_api_service(&service["spec"]) == route.target;
        is_judged && !tree::list(service, "/status/conditions").iter().any(same)
    };
    if !ctx.cache.get(kind, "", &route.name).is_some_and(|service| is_news(&service.tree())) {
        return Ok(());
    }
    let change = |old: &Value| {
        let mut new = old.clone();
        if is_news(old) {
            set_condition(&mut new, condition.clone(), clock::unix_seconds());
        }
        Ok(new)
    };
    match ctx.registry.update_with(kind, "", &route.name, "status", change, &WriteOptions::fenced(term)).await {
        Err(status) if status.reason != Reason::NotFound => Err(status),
        _ => {
            if route.is_available && !is_available {
                LOSSES.with_label_values(&[route.name.as_str(), reason]).inc();
            }
            tracing::info!(name = route.name, status, reason, message, "availability of an aggregated API changed");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::lister::tests::FakeLister;

    #[test]
    fn unavailable_reasons_match_upstream() {
        let spec = json!({"service": {"namespace": "a", "name": "api", "port": 443}});
        let target = Target::of_api_service(&spec).expect("a target");
        let found = |lister: &FakeLister| {
            endpoint_problem(lister, &target).map_or_else(String::new, |(reason, why)| format!("{reason}: {why}"))
        };
        let service = |port: u16| json!({"metadata": {"name": "api", "namespace": "a"}, "spec": {"type": "ClusterIP", "ports": [{"name": "https", "port": port}]}});
        let slice = |ready: bool| {
            json!({"metadata": {"name": "api-1", "namespace": "a", "labels": {SERVICE_LABEL: "api"}},
                "ports": [{"name": "https", "port": 8443}], "endpoints": [{"addresses": ["10.1.0.5"], "conditions": {"ready": ready}}]})
        };
        assert_eq!(found(&FakeLister::default()), r#"ServiceNotFound: service/api in "a" is not present"#);
        let lister = FakeLister::default().with(SERVICES, service(80));
        assert_eq!(found(&lister), r#"ServicePortError: service/api in "a" is not listening on port 443"#);
        let lister = FakeLister::default().with(SERVICES, service(443));
        assert_eq!(found(&lister), r#"EndpointsNotFound: cannot find endpointslices for service/api in "a""#);
        lister.put(SLICES, slice(false));
        let missing =
            r#"MissingEndpoints: endpointslices for service/api in "a" have no addresses with port name "https""#;
        assert_eq!(found(&lister), missing);
        lister.put(SLICES, slice(true));
        assert_eq!(found(&lister), "");
    }
}
