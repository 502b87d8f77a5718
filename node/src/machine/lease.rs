//! Renews the node's Lease in `kube-node-lease`, its lightweight heartbeat.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::micro_time_now;
use pintle_client::{Key, SharedReflector};
use serde_json::json;
use tokio::sync::{Notify, watch};

const NAMESPACE: &str = "kube-node-lease";
/// Longest pause after a renewal that failed.
const RETRY: Duration = Duration::from_secs(2);
/// An election delays a renewal by less.
const LATE_AT_LEAST: Duration = Duration::from_millis(900);

/// What to tell the operator about a 401.
pub(super) const CERTIFICATE_REFUSED: &str = "the servers refuse this node's certificate; pods go on running. If it has \
    expired, run `pintle renew` on a server. If the node was removed, run `pintle uninstall` here, or delete `pki` in \
    the data directory and join with a new token";

/// The Lease's renew interval and duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub renew: Duration,
    pub duration: Duration,
}

impl Pace {
    /// Sets the duration to four renew intervals, as upstream does.
    pub fn every(renew: Duration) -> Self {
        Self { renew, duration: renew * 4 }
    }
}

/// Renews the Lease until dropped, and at once when `pace` changes, which happens when a session begins or ends.
///
/// The Lease's owner is the current Node in `nodes`. A Node that was deleted and registered again has a new uid, and a
/// Lease owned by the old one would be garbage collected over and over. `is_late` is notified when a renewal fails, or
/// has used a tenth of its timeout. `has_quorum` says whether the last renewal succeeded.
pub async fn run(
    client: kube::Client,
    node_name: String,
    mut pace: watch::Receiver<Pace>,
    nodes: SharedReflector<Node>,
    is_late: Arc<Notify>,
    has_quorum: watch::Sender<bool>,
) {
    let api: Api<Lease> = Api::namespaced(client, NAMESPACE);
    let mut changes = nodes.changes();
    let mut misses = 0u32;
    let mut was_refused = false;
    // The owner uid that the stored Lease is known to have.
    let mut owner = None;
    loop {
        let Pace { renew, duration } = *pace.borrow_and_update();
        let begun = clock::now();
        let uid = loop {
            let node = nodes.get(&Key::cluster(node_name.clone()));
            match node.and_then(|node| node.metadata.uid.clone()) {
                Some(uid) => break uid,
                None => changes.changed().await,
            }
        };
        let owned = owner.as_ref() == Some(&uid);
        // A renewal that lasts until the next one is due is useless.
        let limit = renew.max(Duration::from_secs(1));
        let mut renewal = std::pin::pin!(renew_once(&api, &node_name, duration, &uid, owned));
        let late = (limit / 10).max(LATE_AT_LEAST);
        let mut outcome = clock::timeout(late, &mut renewal).await;
        if !matches!(outcome, Ok(Ok(()))) {
            is_late.notify_one();
        }
        if outcome.is_err() {
            outcome = clock::timeout(limit.saturating_sub(late), renewal).await;
        }

        let is_refused = matches!(&outcome, Ok(Err(kube::Error::Api(status))) if status.code == 401);
        if is_refused && !was_refused {
            tracing::error!("{CERTIFICATE_REFUSED}");
        }
        was_refused = is_refused;

        match outcome {
            Ok(Ok(())) => (misses, owner) = (0, Some(uid.clone())),
            Ok(Err(error)) => {
                misses += 1;
                tracing::debug!(misses, error = %Chain(&error), "lease not renewed");
            }
            Err(_) => misses += 1,
        }
        has_quorum.send_replace(misses == 0);
        if misses == 5 {
            tracing::warn!("no server renewed the node's lease for five tries; pods go on running");
        }
        let next = begun + if misses == 0 { renew } else { renew.min(RETRY) };
        tokio::select! {
            () = clock::sleep_until(next) => (),
            // Without a sender the pace stays as it is.
            Ok(()) = pace.changed() => (),
        }
    }
}

async fn renew_once(
    api: &Api<Lease>,
    name: &str,
    duration: Duration,
    uid: &str,
    owned: bool,
) -> Result<(), kube::Error> {
    let seconds = i32::try_from(duration.as_secs().max(1)).unwrap_or(i32::MAX);
    let now = micro_time_now();
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        ..OwnerReference::default()
    };
    let mut body = json!({ "spec": { "holderIdentity": name, "leaseDurationSeconds": seconds, "renewTime": now } });
    if !owned {
        body["metadata"] = json!({ "ownerReferences": [owner] });
    }
    match api.patch(name, &PatchParams::default(), &Patch::Merge(body)).await {
        Err(kube::Error::Api(status)) if status.code == 404 => (),
        Err(error) => return Err(error),
        Ok(_) => return Ok(()),
    }
    let lease = Lease {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(name.to_owned()),
            lease_duration_seconds: Some(seconds),
            renew_time: Some(now),
            ..LeaseSpec::default()
        }),
    };
    api.create(&PostParams::default(), &lease).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    use bytes::Bytes;
    use http::{Request, Response};
    use http_body_util::{BodyExt, Full};
    use serde_json::Value;
    use tokio::sync::mpsc;

    fn node(uid: &str) -> Node {
        serde_json::from_value(json!({ "metadata": { "name": "w1", "uid": uid } })).expect("node")
    }

    /// A server without Leases that reports the owner of each one written.
    fn server() -> (kube::Client, mpsc::UnboundedReceiver<String>) {
        let (sender, owners) = mpsc::unbounded_channel();
        let mut exists = false;
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let sender = sender.clone();
            let code = if exists || request.method() == http::Method::POST { 200 } else { 404 };
            exists = true;
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                let owner = body["metadata"]["ownerReferences"][0]["uid"].as_str().unwrap_or("-");
                sender.send(format!("{} {owner}", head.method)).expect("heard");
                let status = json!({ "status": "Failure", "reason": "NotFound", "message": "", "code": code });
                let response = if code == 200 { json!({ "metadata": { "name": "w1" } }) } else { status };
                let response = Response::builder().status(code).body(Full::new(Bytes::from(response.to_string())));
                Ok::<_, Infallible>(response.expect("response"))
            }
        });
        (kube::Client::new(service, "default"), owners)
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_follows_its_node_to_another_uid() {
        let (client, mut owners) = server();
        let nodes = SharedReflector::detached();
        let second = Duration::from_secs(1);
        let (paces, pace) = watch::channel(Pace::every(second));
        let task =
            tokio::spawn(run(client, "w1".into(), pace, nodes.clone(), Arc::default(), watch::Sender::default()));
        let mut next = async || clock::timeout(60 * second, owners.recv()).await.expect("in time").expect("a renewal");
        nodes.replace(vec![node("u1")]);
        assert_eq!(next().await, "PATCH u1");
        assert_eq!(next().await, "POST u1");
        assert_eq!(next().await, "PATCH -", "the server knows the owner");
        nodes.replace(vec![node("u2")]);
        assert_eq!(next().await, "PATCH u2");
        assert_eq!(next().await, "PATCH -");
        // With a session the Lease is renewed rarely, but at once when the session begins.
        let begun = clock::now();
        paces.send_replace(Pace::every(10 * second));
        assert_eq!(next().await, "PATCH -");
        assert!(begun.elapsed() < second);
        assert_eq!(next().await, "PATCH -");
        assert!(begun.elapsed() >= 10 * second);
        task.abort();
    }
}
