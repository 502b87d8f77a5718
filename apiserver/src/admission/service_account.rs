//! ServiceAccount: gives every pod a ServiceAccount of its namespace. By default it also mounts the token, the
//! cluster's CA and the namespace name where clients expect them. An account may restrict the Secrets of its pods.

use std::sync::Arc;
use std::time::Duration;

use pintle_api::meta::Meta;
use pintle_api::status::Status;
use pintle_base::{clock, rng};
use serde_json::{Value, json};

use super::{Chain, child, forbidden, is_mirror_pod, list};
use crate::auth::authz::references::{self, Reference};
use crate::auth::tokens::POD_TOKEN_SECONDS;
use crate::storage::lister::{SERVICE_ACCOUNTS, get_or_fresh, items, text};
use crate::types::Review;

const DEFAULT: &str = "default";
/// Annotation of a ServiceAccount: its pods may use only the Secrets that it lists.
const ENFORCE_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const VOLUME_PREFIX: &str = "kube-api-access-";
const FILE_MODE: i64 = 0o644;
/// Attempts and pause while a pod waits for the default ServiceAccount, which appears shortly after its namespace.
const DEFAULT_TRIES: u32 = 10;
const DEFAULT_PAUSE: Duration = Duration::from_millis(100);
/// Letters of the volume's suffix: those of generated names.
const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

pub(super) async fn admit(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    if !review.subresource.is_empty() {
        return Ok(());
    }
    if is_mirror_pod(&review.object) {
        return check_mirror(review);
    }
    let given = text(&review.object, "/spec/serviceAccountName").to_owned();
    let name = if given.is_empty() { DEFAULT.to_owned() } else { given };
    let account = find(chain, review.namespace, &name).await.ok_or_else(|| {
        let namespace = review.namespace;
        let why = format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found");
        forbidden(review, &why)
    })?;
    let Some(spec) = child(&mut review.object, "spec") else { return Ok(()) };
    spec["serviceAccountName"] = name.as_str().into();
    spec["serviceAccount"] = name.as_str().into();
    inherit_pull_secrets(spec, &account);
    if wants_token(spec, &account) {
        mount_token(spec);
    }
    Ok(())
}

/// Rejects a new pod or ephemeral container that uses a Secret which the pod's ServiceAccount does not allow.
pub(super) async fn check_secrets(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let added;
    let pod = match (review.subresource, &review.old) {
        ("", None) => &review.object,
        ("ephemeralcontainers", _) => {
            added = json!({"spec": {"ephemeralContainers": review.object["spec"]["ephemeralContainers"]}});
            &added
        }
        _ => return Ok(()),
    };
    let name = text(&review.object, "/spec/serviceAccountName");
    if name.is_empty() {
        return Ok(());
    }
    let account = get_or_fresh(&*chain.lister, SERVICE_ACCOUNTS, review.namespace, name).await;
    match account.and_then(|account| unlisted_secret(pod, &account)) {
        Some(secret) => Err(forbidden(
            review,
            &format!("secret {secret:?} is not allowed because service account {name} does not reference that secret"),
        )),
        None => Ok(()),
    }
}

/// Returns a Secret that `pod` uses although `account` enforces its lists and does not have it in the right one.
fn unlisted_secret(pod: &Value, account: &Value) -> Option<String> {
    if !matches!(Meta::of(account).annotation(ENFORCE_SECRETS), Some("1" | "t" | "T" | "true" | "TRUE" | "True")) {
        return None;
    }
    let lacks = |list: &str, name: &str| !items(account, list).any(|secret| text(secret, "/name") == name);
    let mut pulled = items(pod, "/spec/imagePullSecrets").map(|secret| text(secret, "/name"));
    if let Some(name) = pulled.find(|name| lacks("/imagePullSecrets", name)) {
        return Some(name.to_owned());
    }
    let mut spec = pod["spec"].as_object()?.clone();
    spec.remove("imagePullSecrets");
    let rest = json!({ "spec": spec });
    let found = references::of(&rest).find(|(what, name)| *what == Reference::Secret && lacks("/secrets", name));
    found.map(|(_, name)| name.into_owned())
}

/// Rejects a mirror pod that references a ServiceAccount or a Secret, whoever creates it.
fn check_mirror(review: &Review<'_>) -> Result<(), Status> {
    for (reference, _) in references::of(&review.object) {
        match reference {
            Reference::ServiceAccount => {
                return Err(forbidden(review, "a mirror pod may not reference service accounts"));
            }
            Reference::Secret => return Err(forbidden(review, "a mirror pod may not reference secrets")),
            Reference::ConfigMap | Reference::Claim | Reference::ResourceClaim => (),
        }
    }
    let token = items(&review.object, "/spec/volumes")
        .flat_map(|volume| items(volume, "/projected/sources"))
        .any(|source| source.get("serviceAccountToken").is_some_and(|token| !token.is_null()));
    if token {
        return Err(forbidden(review, "a mirror pod may not use service account token volume projections"));
    }
    Ok(())
}

async fn find(chain: &Chain, namespace: &str, name: &str) -> Option<Arc<Value>> {
    let tries = if name == DEFAULT { DEFAULT_TRIES } else { 1 };
    for attempt in 1..=tries {
        let account = match attempt {
            1 => get_or_fresh(&*chain.lister, SERVICE_ACCOUNTS, namespace, name).await,
            _ => chain.lister.get(SERVICE_ACCOUNTS, namespace, name),
        };
        if account.is_some() || attempt == tries {
            return account;
        }
        clock::sleep(DEFAULT_PAUSE).await;
    }
    None
}

fn inherit_pull_secrets(spec: &mut Value, account: &Value) {
    if items(spec, "/imagePullSecrets").next().is_none()
        && let Some(secrets) = account.get("imagePullSecrets").filter(|secrets| secrets.is_array())
    {
        spec["imagePullSecrets"] = secrets.clone();
    }
}

/// Resolves `automountServiceAccountToken`: the pod's value overrides the account's, and the default is true.
fn wants_token(spec: &Value, account: &Value) -> bool {
    let word = |object: &Value| object.get("automountServiceAccountToken").and_then(Value::as_bool);
    word(spec).or_else(|| word(account)).unwrap_or(true)
}

fn mount_token(spec: &mut Value) {
    let existing = items(spec, "/volumes").find(|volume| is_token_volume(volume));
    let (name, exists) = match existing {
        Some(volume) => (text(volume, "/name").to_owned(), true),
        None => (free_name(spec), false),
    };
    let mut mounted = false;
    for containers in ["initContainers", "containers"] {
        let Some(containers) = spec.get_mut(containers).and_then(Value::as_array_mut) else { continue };
        for container in containers.iter_mut() {
            if items(container, "/volumeMounts").any(|mount| text(mount, "/mountPath") == MOUNT_PATH) {
                continue;
            }
            if let Some(mounts) = list(container, "volumeMounts") {
                mounts.push(json!({ "name": name, "readOnly": true, "mountPath": MOUNT_PATH }));
                mounted = true;
            }
        }
    }
    if mounted
        && !exists
        && let Some(volumes) = list(spec, "volumes")
    {
        volumes.push(volume(&name));
    }
}

fn is_token_volume(volume: &Value) -> bool {
    let name = text(volume, "/name");
    // The name is copied into every container, before validation refuses a longer one.
    name.len() <= pintle_api::names::LABEL_MAX
        && name.starts_with(VOLUME_PREFIX)
        && items(volume, "/projected/sources").any(|source| source.get("serviceAccountToken").is_some())
}

fn free_name(spec: &Value) -> String {
    loop {
        let letter = |_| char::from(LETTERS[usize::try_from(rng::below(LETTERS.len() as u64)).unwrap_or(0)]);
        let name = format!("{VOLUME_PREFIX}{}", (0..5).map(letter).collect::<String>());
        if items(spec, "/volumes").all(|volume| text(volume, "/name") != name) {
            return name;
        }
    }
}

fn volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {
            "sources": [
                { "serviceAccountToken": { "expirationSeconds": POD_TOKEN_SECONDS, "path": "token" } },
                { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
                { "downwardAPI": { "items": [
                    { "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } }
                ] } },
            ],
            "defaultMode": FILE_MODE,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn lister() -> FakeLister {
        let account = |name: &str, automount: Option<bool>| {
            json!({"metadata": {"namespace": "a", "name": name}, "automountServiceAccountToken": automount,
                   "imagePullSecrets": [{"name": "registry"}]})
        };
        FakeLister::default()
            .with(SERVICE_ACCOUNTS, account("default", None))
            .with(SERVICE_ACCOUNTS, account("quiet", Some(false)))
    }

    async fn admitted(spec: Value) -> Result<Value, Status> {
        let (pod, user) = (json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec}), UserInfo::internal());
        let mut review = creation(kind("", "pods"), &pod, &user);
        admit(&chain(lister()), &mut review).await?;
        Ok(review.object["spec"].clone())
    }

    #[tokio::test]
    async fn pod_gets_default_service_account_token_and_pull_secrets() {
        let spec =
            admitted(json!({"containers": [{"name": "c"}], "initContainers": [{"name": "i"}]})).await.expect("ok");
        assert_eq!((&spec["serviceAccountName"], &spec["serviceAccount"]), (&json!("default"), &json!("default")));
        assert_eq!(spec["imagePullSecrets"], json!([{"name": "registry"}]));
        let name = text(&spec, "/volumes/0/name");
        assert!(name.starts_with(VOLUME_PREFIX) && name.len() == VOLUME_PREFIX.len() + 5);
        for container in ["/containers/0", "/initContainers/0"] {
            let mount = json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH});
            assert_eq!(spec.pointer(container).expect("container")["volumeMounts"], json!([mount]));
        }
        assert_eq!(
            spec.pointer("/volumes/0/projected/sources/0/serviceAccountToken/expirationSeconds"),
            Some(&json!(3607))
        );
    }

    #[tokio::test]
    async fn admission_is_idempotent() {
        let once = admitted(json!({"containers": [{"name": "c"}]})).await.expect("ok");
        assert_eq!(admitted(once.clone()).await.expect("ok"), once);
    }

    #[tokio::test]
    async fn disabled_automount_adds_no_token() {
        for spec in [
            json!({"containers": [{}], "automountServiceAccountToken": false}),
            json!({"containers": [{}], "serviceAccountName": "quiet"}),
            json!({"containers": [{"volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]}]}),
        ] {
            assert!(admitted(spec).await.expect("ok").get("volumes").is_none());
        }
        let loud = json!({"containers": [{}], "serviceAccountName": "quiet", "automountServiceAccountToken": true});
        assert!(admitted(loud).await.expect("ok").get("volumes").is_some());
    }

    #[tokio::test]
    async fn mirror_pod_cannot_use_service_account_or_secrets() {
        let mirrored = async |spec: Value| {
            let annotations = json!({"kubernetes.io/config.mirror": "x"});
            let metadata = json!({"namespace": "a", "name": "p", "annotations": annotations});
            let (pod, user) = (json!({"metadata": metadata, "spec": spec}), UserInfo::internal());
            admit(&chain(lister()), &mut creation(kind("", "pods"), &pod, &user)).await
        };
        for (reference, spec) in references::tests::examples() {
            let want = match reference {
                Reference::ServiceAccount => Some("a mirror pod may not reference service accounts"),
                Reference::Secret => Some("a mirror pod may not reference secrets"),
                Reference::ConfigMap | Reference::Claim | Reference::ResourceClaim => None,
            };
            let got = mirrored(spec.clone()).await.err().map(|status| status.message.clone());
            assert_eq!(got, want.map(|why| format!(r#"pods "p" is forbidden: {why}"#)), "{spec}");
        }
        let token = json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]});
        let refused = mirrored(token).await.expect_err("refused");
        assert!(refused.message.ends_with("may not use service account token volume projections"), "{refused}");
    }

    #[tokio::test]
    async fn error_names_missing_service_account() {
        let refused = admitted(json!({"serviceAccountName": "ghost"})).await.expect_err("refused");
        assert_eq!(
            refused.message,
            r#"pods "p" is forbidden: error looking up service account a/ghost: serviceaccount "ghost" not found"#
        );
    }

    #[tokio::test]
    async fn service_account_enforces_mountable_secrets() {
        let allows = async |enforce: &str, list: &str, spec: &Value| {
            let metadata = json!({"namespace": "a", "name": "bot", "annotations": {ENFORCE_SECRETS: enforce}});
            let account = json!({"metadata": metadata, list: [{"name": "x"}]});
            let mut pod = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec});
            pod["spec"]["serviceAccountName"] = "bot".into();
            let (chain, user) = (chain(FakeLister::default().with(SERVICE_ACCOUNTS, account)), UserInfo::internal());
            let review = creation(kind("", "pods"), &pod, &user);
            check_secrets(&chain, &review).await.is_ok()
        };
        for (_, spec) in references::tests::examples().into_iter().filter(|(what, _)| *what == Reference::Secret) {
            let (right, wrong) = match spec.get("imagePullSecrets") {
                Some(_) => ("imagePullSecrets", "secrets"),
                None => ("secrets", "imagePullSecrets"),
            };
            assert!(allows("true", right, &spec).await && allows("false", wrong, &spec).await, "{spec}");
            assert!(!allows("true", wrong, &spec).await, "{spec}");
        }
    }
}
