//! Reconciles the objects of [`super::objects`] and [`super::roles`], one at a time.
//!
//! It reads from the watch cache after a read barrier, so a new leader sees what the old one wrote. An object that
//! someone else creates meanwhile counts as created.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use pintle_api::kinds::{Kind, by_resource};
use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::{Reason, Status};
use pintle_api::tokens::legacy::{self, TRACKS_TOKENS};
use pintle_proto::etcdserverpb::RangeRequest;
use serde_json::{Value, json};

use super::{addresses, endpoints as plan, flow_control, objects, roles};
use crate::admission::service_allocator::repair;
use crate::auth::authn::bootstrap_token;
use crate::auth::authz::rules::{Rule, uncovered};
use crate::context::Ctx;
use crate::limits;
use crate::registry::{DeleteOptions, WriteOptions, now};
use crate::storage::lister::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, GroupResource, INGRESS_CLASSES, IP_ADDRESSES, NAMESPACES, PRIORITY_CLASSES,
    ROLE_BINDINGS, ROLES, SECRETS, SERVICE_RANGES, SERVICES, STORAGE_CLASSES, items, name_of, namespace_of, uid_of,
};
use crate::storage::transaction::status_of;
use crate::subresources::node_session::directory;

/// Limit on the rules compared per role; see [`uncovered`].
const RULES_MAX: usize = 20_000;
const CONFIG_MAPS: GroupResource = GroupResource("", "configmaps");
const ENDPOINTS: GroupResource = GroupResource("", "endpoints");
const SLICES: GroupResource = GroupResource("discovery.k8s.io", "endpointslices");
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

pub(super) type Done = Result<(), Status>;

/// One full round. It continues past an object that admission denies, and returns the first error.
pub(super) async fn everything(ctx: &Ctx, ca_pem: &str, term: u64) -> Done {
    ctx.registry.catch_up().await?;
    let options = WriteOptions::fenced(term);
    let mut result: Done = Ok(());
    for name in objects::NAMESPACES {
        result = result.and(ensure(ctx, NAMESPACES, objects::namespace(name), &options).await);
    }
    for role in roles::cluster_roles() {
        result = result.and(ensure_role(ctx, CLUSTER_ROLES, role, &options).await);
    }
    for binding in roles::cluster_bindings() {
        result = result.and(ensure_binding(ctx, CLUSTER_ROLE_BINDINGS, binding, &options).await);
    }
    let (namespaced, bindings) = roles::roles_and_bindings();
    for role in namespaced {
        result = result.and(ensure_role(ctx, ROLES, role, &options).await);
    }
    for binding in bindings {
        result = result.and(ensure_binding(ctx, ROLE_BINDINGS, binding, &options).await);
    }
    for class in objects::priority_classes() {
        result = result.and(ensure(ctx, PRIORITY_CLASSES, class, &options).await);
    }
    result = result.and(ensure(ctx, STORAGE_CLASSES, objects::storage_class(), &options).await);
    let is_first = ctx.cache.list(kind_of(INGRESS_CLASSES)?, "").is_empty();
    result = result.and(ensure(ctx, INGRESS_CLASSES, objects::ingress_class(is_first), &options).await);
    result = result.and(flow_control::objects(ctx, &options).await);

    // `/readyz` takes either of the next two as proof that everything above was created.
    let is_new = lacks_kubernetes_service(ctx) && ctx.cache.get(kind_of(SERVICE_RANGES)?, "", "kubernetes").is_none();
    if is_new && result.is_err() {
        return result;
    }
    result = result.and(ensure(ctx, SERVICES, objects::kubernetes_service(&ctx.config), &options).await);
    result = result.and(service_range(ctx, &options).await);
    ctx.registry.catch_up().await?;
    result = result.and(endpoints(ctx, ca_pem, term).await);
    result.and(repair::run(&ctx.store, &ctx.cache, term).await.map_err(|error| status_of(&error)))
}

/// Pods cannot reach the API without this Service, so it must not wait for the next periodic round.
pub(super) fn lacks_kubernetes_service(ctx: &Ctx) -> bool {
    kind_of(SERVICES).is_ok_and(|kind| ctx.cache.get(kind, "default", "kubernetes").is_none())
}

/// Reconciles the endpoints of `default/kubernetes` with the live servers, and the published ConfigMaps with the member
/// list.
pub(super) async fn endpoints(ctx: &Ctx, ca_pem: &str, term: u64) -> Done {
    let options = WriteOptions::fenced(term);
    let kubeadm_config = ctx.cache.get(kind_of(CONFIG_MAPS)?, "kube-system", "kubeadm-config");
    let endpoint = kubeadm_config.and_then(|stored| objects::control_plane_endpoint(&stored.tree()));
    let mut result = Ok(());
    for mut config in objects::config_maps(&ctx.config, ca_pem, endpoint) {
        if name_of(&config) == "cluster-info" {
            sign(ctx, &mut config["data"])?;
        }
        result = result.and(ensure_fields(ctx, CONFIG_MAPS, config, &["data"], &options).await);
    }
    result = result.and(token_tracking(ctx, &options).await);
    result.and(server_endpoints(ctx, &options).await)
}

/// Publishes the date from which the uses of legacy service account tokens are recorded.
async fn token_tracking(ctx: &Ctx, options: &WriteOptions) -> Done {
    let today = legacy::format_date(now());
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": { "name": legacy::TRACKING_CONFIG_MAP, "namespace": "kube-system",
            "annotations": { TRACKS_TOKENS: "true" } },
        "data": { "since": today },
    });
    let repair = |stored: &Value| restarted_tracking(stored, &today);
    ensure_with(ctx, CONFIG_MAPS, config_map, repair, options).await
}

/// Returns `None` if the stored date is valid and pintle's own. An imported one proves nothing, because a release that
/// records no uses may have served the cluster since.
fn restarted_tracking(stored: &Value, today: &str) -> Option<Value> {
    let is_valid = stored["data"]["since"].as_str().and_then(|date| legacy::days_since(date, now())).is_some();
    if is_valid && Meta::of(stored).annotation(TRACKS_TOKENS).is_some() {
        return None;
    }
    let mut changed = stored.clone();
    changed["data"]["since"] = today.into();
    MetaMut::of(&mut changed).set_annotation(TRACKS_TOKENS, "true");
    Some(changed)
}

/// Adds a signature of the kubeconfig for each bootstrap token, like upstream's bootstrap signer.
fn sign(ctx: &Ctx, data: &mut Value) -> Done {
    let kubeconfig = data["kubeconfig"].as_str().unwrap_or_default().to_owned();
    let secrets = ctx.cache.list(kind_of(SECRETS)?, "kube-system");
    let tokens = secrets.iter().filter(|secret| secret.name().starts_with("bootstrap-token-"));
    let mut signatures = tokens.filter_map(|token| bootstrap_token::sign(&token.tree(), &kubeconfig, now()));
    for (id, signature) in signatures.by_ref().take(limits::CLUSTER_INFO_SIGNATURES) {
        data[format!("jws-kubeconfig-{id}")] = signature.into();
    }
    if signatures.next().is_some() {
        tracing::warn!("too many bootstrap tokens to sign cluster-info with all of them; delete the unused ones");
    }
    Ok(())
}

pub(super) async fn server_endpoints(ctx: &Ctx, options: &WriteOptions) -> Done {
    let servers = live_servers(ctx).await?;
    if servers.is_empty() {
        return Ok(()); // this server lives, so the directory is not filled yet
    }
    ensure_fields(ctx, ENDPOINTS, plan::endpoints(&servers), &["subsets"], options).await?;
    let slices = plan::slices(&servers);
    let names: BTreeSet<String> = slices.iter().map(|slice| name_of(slice).to_owned()).collect();
    for slice in slices {
        ensure_fields(ctx, SLICES, slice, &["endpoints", "ports"], options).await?;
    }
    let kind = kind_of(SLICES)?;
    for slice in ctx.cache.list(kind, "default") {
        // Others may add slices to the Service too.
        let has_our_name = slice.name() == "kubernetes" || slice.name().starts_with("kubernetes-ipv");
        let ours = has_our_name && slice.label("kubernetes.io/service-name") == Some("kubernetes");
        if ours && !names.contains(slice.name()) {
            let same = DeleteOptions { uid: Some(uid_of(&slice.tree()).to_owned()), ..DeleteOptions::default() };
            let gone = ctx.registry.delete(kind, "default", slice.name(), &same, options).await;
            ignore(ignore(gone.map(|_| ()), Reason::NotFound), Reason::Conflict)?;
        }
    }
    Ok(())
}

/// Ensures that the default ServiceCIDR exists, and marks it ready unless it already has a `Ready` condition.
async fn service_range(ctx: &Ctx, options: &WriteOptions) -> Done {
    let range = objects::service_range(&ctx.config);
    let (kind, name) = (kind_of(SERVICE_RANGES)?, name_of(&range).to_owned());
    ensure(ctx, SERVICE_RANGES, range.clone(), options).await?;
    ctx.registry.catch_up().await?;
    let Some(stored) = ctx.cache.get(kind, "", &name).map(|stored| stored.tree()) else { return Ok(()) };
    let cidrs = &range["spec"]["cidrs"];
    if cidrs[1].is_string() && stored["spec"]["cidrs"] == json!([cidrs[0]]) {
        // The cluster has got a second family.
        let widen = |stored: &Value| {
            let mut changed = stored.clone();
            changed["spec"]["cidrs"] = cidrs.clone();
            Ok(changed)
        };
        ctx.registry.update_with(kind, "", &name, "", widen, options).await?;
    }
    let has_condition = items(&stored, "/status/conditions").any(|condition| condition["type"] == "Ready");
    if has_condition || stored["spec"]["cidrs"] != range["spec"]["cidrs"] {
        return Ok(());
    }
    let ready = |stored: &Value| {
        let mut changed = stored.clone();
        changed["status"] = json!({ "conditions": [{
            "type": "Ready", "status": "True", "reason": "", "message": "Kubernetes default Service CIDR is ready",
            "lastTransitionTime": now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        }] });
        Ok(changed)
    };
    ctx.registry.update_with(kind, "", &name, "status", ready, options).await.map(|_| ())
}

/// Creates missing IPAddress objects and deletes orphaned ones. They are normally written with their Service, but
/// earlier releases did not do that, and users may delete them. `seen` holds the cache versions of both kinds at the
/// last pass.
pub(super) async fn addresses(ctx: &Ctx, term: u64, seen: &mut Option<[u64; 2]>) -> Done {
    let (services, ips) = (kind_of(SERVICES)?, kind_of(IP_ADDRESSES)?);
    let now = Some([services, ips].map(|kind| ctx.cache.version(kind)));
    if *seen == now {
        return Ok(());
    }
    let all = |kind| ctx.cache.list(kind, "").iter().map(|object| object.tree()).collect::<Vec<_>>();
    // List the addresses first. The Service of a listed address is then in the cache, unless both were deleted.
    let held = all(ips);
    let mut found = addresses::compare(&all(services), &held);
    // An unreadable Service may use any of them.
    let is_complete = ctx.cache.is_fully_readable(services);
    if !is_complete {
        found.unused.clear();
    }
    let options = WriteOptions::fenced(term);
    let mut result = Ok(());
    for address in &found.unused {
        let same = DeleteOptions { uid: Some(uid_of(address).to_owned()), ..DeleteOptions::default() };
        match ctx.registry.delete(ips, "", name_of(address), &same, &options).await {
            Err(status) if !matches!(status.reason, Reason::NotFound | Reason::Conflict) => result = Err(status),
            _ => (),
        }
    }
    for address in found.missing {
        let created = ctx.registry.create(ips, "", address, &options).await.map(|_| ());
        result = result.and(ignore(created, Reason::AlreadyExists));
    }
    result?;
    if is_complete {
        *seen = now;
    }
    Ok(())
}

async fn live_servers(ctx: &Ctx) -> Result<Vec<SocketAddr>, Status> {
    let request = RangeRequest {
        key: directory::SERVERS.into(),
        range_end: directory::SERVERS_END.into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let found = ctx.store.range(request).await.map_err(|error| status_of(&error))?;
    let address = |value: &[u8]| std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    Ok(found.kvs.iter().filter_map(|kv| address(&kv.value)).collect())
}

pub(super) fn kind_of(res: GroupResource) -> Result<&'static std::sync::Arc<Kind>, Status> {
    by_resource(res.0, "v1", res.1).ok_or_else(Status::no_such_path)
}

pub(super) fn ignore(result: Done, reason: Reason) -> Done {
    match result {
        Err(status) if status.reason == reason => Ok(()),
        other => other,
    }
}

/// Creates the object if it is missing.
async fn ensure(ctx: &Ctx, res: GroupResource, object: Value, options: &WriteOptions) -> Done {
    let kind = kind_of(res)?;
    let namespace = namespace_of(&object).to_owned();
    if ctx.cache.get(kind, &namespace, name_of(&object)).is_some() {
        return Ok(());
    }
    let created = ctx.registry.create(kind, &namespace, object, options).await;
    ignore(created.map(|_| ()), Reason::AlreadyExists)
}

/// Creates the object, or updates the stored one with `change`, which returns `None` if no update is needed.
pub(super) async fn ensure_with(
    ctx: &Ctx,
    res: GroupResource,
    object: Value,
    change: impl Fn(&Value) -> Option<Value> + Send + Sync,
    options: &WriteOptions,
) -> Done {
    let kind = kind_of(res)?;
    let (namespace, name) = (namespace_of(&object).to_owned(), name_of(&object).to_owned());
    match ctx.cache.get(kind, &namespace, &name) {
        None => ensure(ctx, res, object, options).await,
        Some(stored) if change(&stored.tree()).is_none() => Ok(()),
        Some(_) => {
            tracing::info!(kind = kind.kind(), name, "bootstrap object brought up to date");
            let changed = |stored: &Value| Ok(change(stored).unwrap_or_else(|| stored.clone()));
            ctx.registry.update_with(kind, &namespace, &name, "", changed, options).await.map(|_| ())
        }
    }
}

/// Creates the object, or overwrites `fields` of the stored one.
async fn ensure_fields(
    ctx: &Ctx,
    res: GroupResource,
    object: Value,
    fields: &'static [&str],
    options: &WriteOptions,
) -> Done {
    let wanted = object.clone();
    let change = move |stored: &Value| {
        let same = fields.iter().all(|field| same_meaning(stored.get(*field), wanted.get(*field)));
        if same {
            return None;
        }
        let mut changed = stored.clone();
        for field in fields {
            changed[*field] = wanted.get(*field).cloned().unwrap_or(Value::Null);
        }
        Some(changed)
    };
    ensure_with(ctx, res, object, change, options).await
}

/// Equal, with absent, null and empty alike.
fn same_meaning(left: Option<&Value>, right: Option<&Value>) -> bool {
    let full = |value: Option<&Value>| -> Option<Value> {
        let empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        value.filter(|value| !empty(value)).cloned()
    };
    full(left) == full(right)
}

fn may_update(stored: &Value) -> bool {
    Meta::of(stored).annotation(AUTOUPDATE) != Some("false")
}

/// Rules that a role lacks are added; rules that people added stay.
async fn ensure_role(ctx: &Ctx, res: GroupResource, role: Value, options: &WriteOptions) -> Done {
    let wanted = role.clone();
    let change = move |stored: &Value| {
        if !may_update(stored) {
            return None;
        }
        if wanted.get("aggregationRule").is_some() {
            return with_aggregation(stored, &wanted);
        }
        let held = Rule::all_of(stored);
        let lacking =
            items(&wanted, "/rules").filter(|rule| !uncovered(&held, &[Rule::from_value(rule)], RULES_MAX).is_empty());
        extended(stored, "rules", lacking.cloned().collect())
    };
    ensure_with(ctx, res, role, change, options).await
}

fn with_aggregation(stored: &Value, wanted: &Value) -> Option<Value> {
    let have: Vec<&Value> = items(stored, "/aggregationRule/clusterRoleSelectors").collect();
    let lacking = items(wanted, "/aggregationRule/clusterRoleSelectors").filter(|selector| !have.contains(selector));
    let lacking: Vec<Value> = lacking.cloned().collect();
    if lacking.is_empty() {
        return None;
    }
    let all: Vec<Value> = have.into_iter().cloned().chain(lacking).collect();
    let mut changed = stored.clone();
    changed["aggregationRule"] = json!({ "clusterRoleSelectors": all });
    Some(changed)
}

/// Adds the subjects that a binding lacks, unless it was recreated for another role: they include anonymous clients,
/// who would get that role.
async fn ensure_binding(ctx: &Ctx, res: GroupResource, binding: Value, options: &WriteOptions) -> Done {
    let wanted = binding.clone();
    let change = move |stored: &Value| {
        if !may_update(stored) {
            return None;
        }
        if stored["roleRef"] != wanted["roleRef"] {
            tracing::warn!(name = name_of(stored), "built-in binding refers to another role; delete it to restore it");
            return None;
        }
        let key = |subject: &Value| ["kind", "name", "namespace"].map(|field| subject.get(field).cloned());
        let have: Vec<_> = items(stored, "/subjects").map(key).collect();
        let lacking = items(&wanted, "/subjects").filter(|subject| !have.contains(&key(subject)));
        extended(stored, "subjects", lacking.cloned().collect())
    };
    ensure_with(ctx, res, binding, change, options).await
}

/// `stored` with `more` at the end of a list. `None` if there is nothing to add.
fn extended(stored: &Value, field: &str, more: Vec<Value>) -> Option<Value> {
    if more.is_empty() {
        return None;
    }
    let pointer = format!("/{field}");
    let all: Vec<Value> = items(stored, &pointer).cloned().chain(more).collect();
    let mut changed = stored.clone();
    changed.as_object_mut()?.insert(field.to_owned(), all.into());
    Some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_token_tracking_restarts_once() {
        let imported = json!({"metadata": {}, "data": {"since": "2020-01-01"}});
        let restarted = restarted_tracking(&imported, "2026-01-01").expect("restarted");
        assert_eq!(restarted["data"]["since"], "2026-01-01");
        assert_eq!(restarted_tracking(&restarted, "2026-01-02"), None);
    }

    #[test]
    fn user_additions_are_preserved() {
        let stored = json!({"rules": [{"verbs": ["get"]}]});
        assert_eq!(extended(&stored, "rules", vec![]), None);
        let changed = extended(&stored, "rules", vec![json!({"verbs": ["list"]})]).expect("changed");
        assert_eq!(changed["rules"], json!([{"verbs": ["get"]}, {"verbs": ["list"]}]));
        assert!(!may_update(&json!({"metadata": {"annotations": {AUTOUPDATE: "false"}}})));
        assert!(same_meaning(None, Some(&json!([]))));
    }
}
