//! Authenticates bound service account tokens. The ServiceAccount, Pod, Secret or Node that a token names must still
//! exist with the same UID.

use std::sync::LazyLock;

use pintle_base::clock;
use prometheus::IntCounter;
use serde_json::Value;

use super::{GetObject, RefusedToken, TokenUser, authenticated};
use crate::auth::audit;
use crate::auth::tokens::{Claims, Issuer, ObjectRef, account_user};
use crate::storage::lister::{GroupResource, Lister, NODES, PODS, SECRETS, SERVICE_ACCOUNTS, text, uid_of};
use crate::types::UserInfo;

/// A token works this long past the deletion time of what it is bound to, so that a pod can shut down cleanly.
const DELETED_LEEWAY_SECONDS: i64 = 60;

const STALE_ANNOTATION: &str = "authentication.k8s.io/stale-token";

static STALE_TOKENS: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Uses of a pod's token after the time at which the client should have reloaded it.";
    prometheus::register_int_counter!("serviceaccount_stale_tokens_total", help).expect("the name is valid and unique")
});

pub(crate) async fn identify(
    issuer: &Issuer,
    lister: &dyn Lister,
    token: &str,
    audiences: &[String],
    now: i64,
) -> Result<TokenUser, RefusedToken> {
    let (claims, audiences) = issuer.check(token, audiences, now)?;
    for (what, res, namespace, reference) in bound_objects(&claims) {
        must_live(lister, what, res, namespace, reference, now).await?;
    }
    record_stale_use(&claims, now);
    Ok(TokenUser { user: user_of(&claims), audiences })
}

/// Whether a token that was accepted earlier still has its key and its objects.
pub(super) fn is_backed(issuer: &Issuer, token: &str, get: &mut GetObject<'_>) -> bool {
    let Ok(claims) = issuer.verify(token) else { return false };
    let now = clock::unix_seconds();
    bound_objects(&claims).all(|(_, res, namespace, reference)| {
        get(res, namespace, &reference.name).is_some_and(|object| is_live(&object, reference, now))
    })
}

/// The objects whose deletion revokes the token, each with its description, resource and namespace.
fn bound_objects(claims: &Claims) -> impl Iterator<Item = (&'static str, GroupResource, &str, &ObjectRef)> {
    let k = &claims.kubernetes;
    let account = ("service account", SERVICE_ACCOUNTS, k.namespace.as_str(), Some(&k.serviceaccount));
    let bound_elsewhere = k.pod.is_some() || k.secret.is_some();
    let pod = ("pod", PODS, k.namespace.as_str(), k.pod.as_ref());
    let secret = ("secret", SECRETS, k.namespace.as_str(), k.secret.as_ref());
    // In a pod-bound token the node is informational. Only a node-bound token is revoked with its node.
    let node = ("node", NODES, "", k.node.as_ref().filter(|_| !bound_elsewhere));
    [account, pod, secret, node]
        .map(|(what, res, namespace, reference)| Some((what, res, namespace, reference?)))
        .into_iter()
        .flatten()
}

/// Lets operators find the clients that do not reload their token.
fn record_stale_use(claims: &Claims, now: i64) {
    let Some(warn_after) = claims.kubernetes.warnafter else { return };
    let overdue = now.saturating_sub(warn_after);
    if overdue > 0 {
        STALE_TOKENS.inc();
        audit::annotate(
            STALE_ANNOTATION,
            format_args!("subject: {}, seconds after warning threshold: {overdue}", claims.sub),
        );
    }
}

async fn must_live(
    lister: &dyn Lister,
    what: &'static str,
    res: GroupResource,
    namespace: &str,
    reference: &ObjectRef,
    now: i64,
) -> Result<(), RefusedToken> {
    let gone = || RefusedToken::Gone { what, name: reference.name.clone() };
    let matches = |object: &Value| is_live(object, reference, now);
    match lister.get(res, namespace, &reference.name) {
        Some(object) if matches(&object) => Ok(()),
        // The cache may be stale, so check once with a consistent read.
        _ => match lister.fresh(res, namespace, &reference.name).await {
            Some(object) if matches(&object) => Ok(()),
            _ => Err(gone()),
        },
    }
}

fn is_live(object: &Value, reference: &ObjectRef, now: i64) -> bool {
    uid_of(object) == reference.uid && !is_gone(object, now)
}

fn is_gone(object: &Value, now: i64) -> bool {
    match text(object, "/metadata/deletionTimestamp") {
        "" => false,
        at => at.parse::<jiff::Timestamp>().map_or(true, |at| at.as_second() + DELETED_LEEWAY_SECONDS < now),
    }
}

fn user_of(claims: &Claims) -> UserInfo {
    let k = &claims.kubernetes;
    let mut user = account_identity(&k.namespace, &k.serviceaccount.name);
    user.uid = k.serviceaccount.uid.clone();
    let mut add = |key: &str, value: String| {
        if !value.is_empty() {
            user.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value]);
        }
    };
    if !claims.jti.is_empty() {
        add("credential-id", format!("JTI={}", claims.jti));
    }
    for (what, reference) in [("pod", &k.pod), ("node", &k.node)] {
        let Some(reference) = reference else { continue };
        add(&format!("{what}-name"), reference.name.clone());
        add(&format!("{what}-uid"), reference.uid.clone());
    }
    user
}

/// Returns the user and groups of a service account.
pub(crate) fn account_identity(namespace: &str, name: &str) -> UserInfo {
    authenticated(UserInfo {
        name: account_user(namespace, name),
        groups: vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")],
        ..UserInfo::default()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::auth::tokens::tests::{NOW, claims, issuer};
    use crate::storage::lister::tests::FakeLister;

    async fn ask(lister: &FakeLister, change: impl FnOnce(&mut Claims)) -> Result<UserInfo, RefusedToken> {
        let issuer = issuer();
        let mut claims = claims(&issuer);
        change(&mut claims);
        let token = issuer.sign(&claims).expect("sign");
        identify(&issuer, lister, &token, &issuer.audiences, NOW).await.map(|found| found.user)
    }

    fn account(uid: &str, deleted: Option<&str>) -> FakeLister {
        let meta = json!({"namespace": "a", "name": "bot", "uid": uid, "deletionTimestamp": deleted});
        FakeLister::default().with(SERVICE_ACCOUNTS, json!({"metadata": meta}))
    }

    fn with_pod(claims: &mut Claims) {
        claims.kubernetes.pod = Some(ObjectRef { name: "web".into(), uid: "pod-uid".into() });
        claims.kubernetes.node = Some(ObjectRef { name: "n1".into(), uid: "node-uid".into() });
    }

    #[tokio::test]
    async fn token_of_existing_service_account_authenticates() {
        let user = ask(&account("sa-uid", None), |_| ()).await.expect("accepted");
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("system:serviceaccount:a:bot", "sa-uid"));
        assert_eq!(user.groups, ["system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated"]);
        assert_eq!(user.extra["authentication.kubernetes.io/credential-id"], ["JTI=id-1"]);
    }

    #[tokio::test]
    async fn missing_recreated_or_terminating_service_account_is_rejected() {
        let gone = FakeLister::default();
        let deleted_long_ago = account("sa-uid", Some("2027-01-15T07:50:00Z"));
        let broken_time = account("sa-uid", Some("yesterday"));
        for lister in [gone, account("other", None), deleted_long_ago, broken_time] {
            assert!(matches!(ask(&lister, |_| ()).await, Err(RefusedToken::Gone { .. })));
        }
        assert!(ask(&account("sa-uid", Some("2027-01-15T07:59:30Z")), |_| ()).await.is_ok());
    }

    #[tokio::test]
    async fn pod_bound_token_is_invalidated_by_pod_deletion_not_node_deletion() {
        assert!(ask(&account("sa-uid", None), with_pod).await.is_err());
        let pod = json!({"metadata": {"namespace": "a", "name": "web", "uid": "pod-uid"}});
        let user = ask(&account("sa-uid", None).with(PODS, pod), with_pod).await.expect("accepted");
        assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["web"]);
        assert_eq!(user.extra["authentication.kubernetes.io/node-name"], ["n1"]);
    }

    #[tokio::test]
    async fn stale_token_is_accepted_and_audited() {
        let lister = account("sa-uid", None);
        let stale = "subject: system:serviceaccount:a:bot, seconds after warning threshold: 5";

        for (warn_after, expected) in [(NOW, None), (NOW - 5, Some(stale))] {
            let request = ask(&lister, |claims| claims.kubernetes.warnafter = Some(warn_after));
            let (user, annotations) = audit::noted(request).await;
            assert!(user.is_ok());
            assert_eq!(annotations.get(STALE_ANNOTATION).map(String::as_str), expected);
        }
    }
}
