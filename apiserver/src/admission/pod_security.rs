//! PodSecurity: enforces the Pod Security Standards that a namespace's labels select.
//!
//! A pod that violates the `enforce` level is rejected. Violations of `warn` are returned as warnings, and those of
//! `audit` are logged and annotated; both also apply to pod templates. Setting a new level warns about existing pods.
//! The defaults and exemptions come from [`super::pod_security_config`].

use std::collections::{BTreeMap, BTreeSet};

use pintle_api::meta::Meta;
use pintle_api::pod_security::{Level, Policy, Standard, in_detail, in_short, violations};
use pintle_api::status::Status;
use pintle_api::tree;
use pintle_base::clock;
use serde_json::Value;

use super::{Chain, forbidden};
use crate::auth::audit;
use crate::limits;
use crate::storage::lister::{NAMESPACES, PODS, get_or_fresh, items, name_of, text};
use crate::types::{Operation, Review};

/// Subresources that cannot change a pod's privileges.
const HARMLESS: &[&str] = &["attach", "binding", "eviction", "exec", "log", "portforward", "proxy", "status"];

/// Returns the JSON pointer to a resource's pod template.
fn template(group: &str, resource: &str) -> Option<&'static str> {
    match (group, resource) {
        ("", "podtemplates") => Some("/template"),
        ("batch", "cronjobs") => Some("/spec/jobTemplate/spec/template"),
        ("", "replicationcontrollers")
        | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets")
        | ("batch", "jobs") => Some("/spec/template"),
        _ => None,
    }
}

pub(super) async fn check(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let (group, resource) = (review.kind.group(), review.kind.resource());
    match (group, resource, review.subresource) {
        ("", "namespaces", "") => return check_namespace(chain, review),
        ("", "pods", part) if !HARMLESS.contains(&part) && is_significant(review) => (),
        (_, _, "") if template(group, resource).is_some() => (),
        _ => return Ok(Vec::new()),
    }
    if let Some(exemption) = exemption(chain, review) {
        audit::annotate("pod-security.kubernetes.io/exempt", exemption);
        return Ok(Vec::new());
    }

    let namespace = get_or_fresh(&*chain.lister, NAMESPACES, "", review.namespace).await;
    let namespace =
        namespace.ok_or_else(|| Status::internal(format!("failed to lookup namespace {:?}", review.namespace)))?;
    let (policy, _) = chain.configured.pod_security.policy_of(&namespace);
    if policy.allows_everything() {
        return Ok(Vec::new());
    }
    match template(group, resource) {
        None => {
            audit::annotate("pod-security.kubernetes.io/enforce-policy", policy.enforce);
            let found = violations(policy.enforce, &review.object);
            if !found.is_empty() {
                let why = format!("violates PodSecurity \"{}\": {}", policy.enforce, in_detail(&found));
                return Err(forbidden(review, &why));
            }
            Ok(warn_and_audit(&policy, &review.object, review))
        }
        Some(at) => {
            Ok(tree::at(&review.object, at).map(|pod| warn_and_audit(&policy, pod, review)).unwrap_or_default())
        }
    }
}

/// Returns by what a pod or a pod template is exempt.
fn exemption(chain: &Chain, review: &Review<'_>) -> Option<&'static str> {
    let exempt = &chain.configured.pod_security.exemptions;
    if exempt.namespaces.contains(review.namespace) {
        return Some("namespace");
    }
    if exempt.usernames.contains(&review.user.name) {
        return Some("user");
    }

    let pod = match template(review.kind.group(), review.kind.resource()) {
        Some(at) => tree::at(&review.object, at)?,
        None => &review.object,
    };
    exempt.has_runtime_class_of(pod).then_some("runtimeClass")
}

/// Records the `audit` violations of an admitted pod, and returns its `warn` violations.
fn warn_and_audit(policy: &Policy, pod: &Value, review: &Review<'_>) -> Vec<String> {
    let would = |standard: Standard| {
        let found = violations(standard, pod);
        (!found.is_empty()).then(|| format!("would violate PodSecurity \"{standard}\": {}", in_detail(&found)))
    };
    if let Some(audit) = would(policy.audit) {
        audit::annotate("pod-security.kubernetes.io/audit-violations", &audit);
        let (namespace, name, user) = (review.namespace, review.name, review.user.name.as_str());
        tracing::info!(resource = %review.kind.resource(), namespace, name, user, audit, "pod security audit");
    }
    would(policy.warn).into_iter().collect()
}

/// Returns true for a create, or for an update that changes containers or images.
fn is_significant(review: &Review<'_>) -> bool {
    let Some(old) = review.old.as_deref() else { return true };
    let new = &review.object;
    let images = |pod, list| items(pod, list).map(|container| text(container, "/image")).collect::<Vec<_>>();
    let changed = |list| images(new, list) != images(old, list);
    let known: BTreeMap<&str, &str> =
        items(old, "/spec/ephemeralContainers").map(|one| (text(one, "/name"), text(one, "/image"))).collect();
    changed("/spec/containers")
        || changed("/spec/initContainers")
        || items(new, "/spec/ephemeralContainers")
            .any(|one| known.get(text(one, "/name")).copied() != Some(text(one, "/image")))
}

/// Validates a namespace's labels, tolerating errors that it already had. A stricter level is checked against the
/// existing pods.
fn check_namespace(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let config = &chain.configured.pod_security;
    let name = name_of(&review.object);
    let (policy, errors) = config.policy_of(&review.object);
    let before = review.old.as_deref().map(|old| config.policy_of(old));
    let texts = |errors: &[pintle_api::status::FieldError]| errors.iter().map(|error| error.body()).collect::<Vec<_>>();
    let known = before.as_ref().is_some_and(|(_, old)| texts(old) == texts(&errors));
    if !errors.is_empty() && !known {
        return Err(Status::invalid(review.kind.group(), review.kind.kind(), name, &errors));
    }

    if config.exemptions.namespaces.contains(name) {
        let is_changed = before.is_none_or(|(before, _)| before != policy);
        if !is_changed || policy.allows_everything() || policy == config.defaults {
            return Ok(Vec::new());
        }
        let Policy { enforce, audit, warn } = policy;
        let shown = format!("enforce={enforce}, audit={audit}, warn={warn}");
        return Ok(vec![format!(
            "namespace {name:?} is exempt from Pod Security, and the policy ({shown}) will be ignored"
        )]);
    }

    let (new, old) = match before {
        Some((before, _)) if review.operation == Operation::Update => (policy.enforce, before.enforce),
        _ => return Ok(Vec::new()),
    };
    let relaxed = new.version == old.version && new.level <= old.level;
    if new.level == Level::Privileged || relaxed {
        return Ok(Vec::new());
    }
    let pods = chain.lister.list(PODS, Some(name));
    let pods = pods.iter().map(|pod| &**pod).filter(|pod| !config.exemptions.has_runtime_class_of(pod));
    Ok(existing(pods.collect(), new, name))
}

/// Returns warnings for existing pods that violate `standard`, grouped by violation.
fn existing(pods: Vec<&Value>, standard: Standard, namespace: &str) -> Vec<String> {
    let total = pods.len();
    let deadline = clock::now() + limits::SECURITY_TIME;
    // First one pod of each controller: the others are most likely alike.
    let mut controllers = BTreeSet::new();
    let is_first = |pod: &&Value| Meta::of(pod).controller().is_none_or(|owner| controllers.insert(owner.uid));
    let (first, rest): (Vec<&Value>, Vec<&Value>) = pods.into_iter().partition(is_first);
    let mut checked = 0;
    let mut faults: BTreeMap<String, (&str, usize)> = BTreeMap::new();
    for pod in first.into_iter().chain(rest).take(limits::SECURITY_PODS) {
        checked += 1;
        let found = violations(standard, pod);
        if !found.is_empty() {
            let (name, number) = faults.entry(in_short(&found)).or_insert((name_of(pod), 0));
            *name = (*name).min(name_of(pod));
            *number += 1;
        }
        if clock::now() >= deadline {
            break;
        }
    }
    let mut warnings = Vec::new();
    if checked < total {
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {checked} of {total} existing pods"
        ));
    }
    if !faults.is_empty() {
        warnings.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
        ));
    }
    let mut of_pods: Vec<String> = faults
        .into_iter()
        .map(|(fault, (name, number))| match number {
            1 => format!("{name}: {fault}"),
            2 => format!("{name} (and 1 other pod): {fault}"),
            _ => format!("{name} (and {} other pods): {fault}", number - 1),
        })
        .collect();
    of_pods.sort_unstable();
    warnings.append(&mut of_pods);
    warnings
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::pod_security_config::PodSecurityConfig;
    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn namespace(labels: Value) -> Value {
        json!({"metadata": {"name": "a", "labels": labels}})
    }

    fn lister(labels: Value) -> FakeLister {
        FakeLister::default().with(NAMESPACES, namespace(labels))
    }

    fn pod(name: &str, privileged: bool) -> Value {
        json!({"metadata": {"namespace": "a", "name": name},
            "spec": {"containers": [{"name": "c", "image": "i", "securityContext": {"privileged": privileged}}]}})
    }

    async fn said(
        lister: FakeLister,
        of: (&str, &str),
        object: &Value,
        old: Option<Value>,
    ) -> Result<Vec<String>, String> {
        let user = UserInfo::internal();
        let mut review = creation(kind(of.0, of.1), object, &user);
        if let Some(old) = old {
            review.operation = Operation::Update;
            review.old = Some(Arc::new(old));
        }
        check(&chain(lister), &review).await.map_err(|status| status.message)
    }

    #[tokio::test]
    async fn violating_pods_are_rejected_and_templates_get_warnings() {
        let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
        let fault = r#"privileged (container "c" must not set securityContext.privileged=true)"#;
        let refused = said(lister(labels.clone()), ("", "pods"), &pod("p", true), None).await.expect_err("refused");
        assert_eq!(refused, format!(r#"pods "p" is forbidden: violates PodSecurity "baseline:latest": {fault}"#));
        assert_eq!(said(lister(labels.clone()), ("", "pods"), &pod("p", false), None).await, Ok(vec![]));
        let deployment = json!({"metadata": {"name": "d", "namespace": "a"}, "spec": {"template": pod("", true)}});
        let want = format!(r#"would violate PodSecurity "baseline:latest": {fault}"#);
        assert_eq!(said(lister(labels), ("apps", "deployments"), &deployment, None).await, Ok(vec![want]));
        assert_eq!(said(lister(json!({})), ("", "pods"), &pod("p", true), None).await, Ok(vec![]));
    }

    #[tokio::test]
    async fn configured_default_applies_unless_labelled_or_exempt() {
        let mut pod = pod("p", true);
        pod["spec"]["runtimeClassName"] = "kata".into();
        let user = UserInfo { name: "ann".into(), ..UserInfo::default() };
        for (exemptions, labels, is_admitted) in [
            (json!({"usernames": ["a"], "namespaces": ["kata"], "runtimeClasses": ["ann"]}), json!({}), false),
            (json!({}), json!({"pod-security.kubernetes.io/warn": "privileged"}), false),
            (json!({}), json!({"pod-security.kubernetes.io/enforce": "privileged"}), true),
            (json!({"usernames": ["ann"]}), json!({}), true),
            (json!({"namespaces": ["a"]}), json!({"pod-security.kubernetes.io/enforce": "restricted"}), true),
            (json!({"runtimeClasses": ["kata"]}), json!({}), true),
        ] {
            let config = json!({"apiVersion": "pod-security.admission.config.k8s.io/v1",
                "kind": "PodSecurityConfiguration", "defaults": {"enforce": "baseline"}, "exemptions": exemptions});
            let mut chain = chain(lister(labels.clone()));
            Arc::get_mut(&mut chain.configured).unwrap().pod_security =
                PodSecurityConfig::parse(&config.to_string()).unwrap();

            let result = check(&chain, &creation(kind("", "pods"), &pod, &user)).await;
            assert_eq!(result.is_ok(), is_admitted, "{exemptions} {labels}");
        }
    }

    #[tokio::test]
    async fn update_is_evaluated_only_for_relevant_changes() {
        let labels = || lister(json!({"pod-security.kubernetes.io/enforce": "baseline"}));
        let mut labelled = pod("p", true);
        labelled["metadata"]["labels"] = json!({"x": "y"});
        assert_eq!(said(labels(), ("", "pods"), &labelled, Some(pod("p", true))).await, Ok(vec![]));
        let mut debugged = pod("p", true);
        debugged["spec"]["ephemeralContainers"] = json!([{"name": "e", "image": "i"}]);
        assert!(said(labels(), ("", "pods"), &debugged, Some(pod("p", true))).await.is_err());
    }

    #[tokio::test]
    async fn stricter_namespace_level_warns_about_existing_pods() {
        let strict = namespace(json!({"pod-security.kubernetes.io/enforce": "baseline"}));
        let pods =
            || lister(json!({})).with(PODS, pod("b", true)).with(PODS, pod("a", true)).with(PODS, pod("c", false));
        let update = |new: Value, old: Value| async move { said(pods(), ("", "namespaces"), &new, Some(old)).await };
        let want = [
            r#"existing pods in namespace "a" violate the new PodSecurity enforce level "baseline:latest""#,
            "a (and 1 other pod): privileged",
        ];
        assert_eq!(update(strict.clone(), namespace(json!({}))).await, Ok(want.map(str::to_owned).to_vec()));
        assert_eq!(update(namespace(json!({})), strict.clone()).await, Ok(vec![]));
        let wrong = || namespace(json!({"pod-security.kubernetes.io/enforce": "high"}));
        let refused = update(wrong(), strict).await.expect_err("refused");
        assert_eq!(
            refused,
            r#"Namespace "a" is invalid: metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: "high": must be one of privileged, baseline, restricted"#
        );
        assert!(update(wrong(), wrong()).await.is_ok(), "what is stored can still be changed");
    }
}
