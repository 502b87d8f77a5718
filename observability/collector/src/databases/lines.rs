//! Labels container logs, audit events, Events and changes of objects, and appends them to their archives.
//!
//! Invariants: lines are stored together with the cursor that follows them, so each is stored once. The labels `job`,
//! `node` and `server` are set here, whatever the sender claims, and so is the `namespace_uid` of container logs.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use pintle_logs::archive::Archive;
use pintle_logs::batch::{Batch, Labels, Lines, Stream};
use pintle_logs::spool::Page;

use super::caller::Caller;
use crate::names::{AUDIT, CHANGES, EVENTS, NAMESPACE_UID, PODS, UNKNOWN_UID, UNVERIFIED};
use crate::namespaces::NamespaceId;
use crate::protocol::{Attribution, Callback, EventLine, Kind, PodClaim};
use crate::{Target, limits};

/// The labels that a node may set.
const OF_NODES: [&str; 7] = ["namespace", "pod", "container", "stream", "workload", "workload_kind", "app"];
/// The label with which a node identifies a pod. It is not stored.
const POD_UID: &str = "pod_uid";
/// The labels that a server may set.
const OF_SERVERS: [&str; 4] = ["namespace", NAMESPACE_UID, "group", "resource"];

/// Returns false, and stores nothing, if the server cannot attribute a stream yet.
pub(super) fn append_page(
    archive: &Archive,
    kind: Kind,
    target: &Target,
    page: &[u8],
    caller: &Caller,
) -> io::Result<bool> {
    let page = Page::decode(page).map_err(io::Error::other)?;
    let Some(mut batches) = batches(&page, kind, target, caller) else { return Ok(false) };
    append(archive, &target.to_string(), &page.cursor, &mut batches)?;
    Ok(true)
}

/// The labelled batches of a page; `None` if the server cannot attribute a stream yet.
pub(super) fn batches(
    page: &Page,
    kind: Kind,
    target: &Target,
    caller: &Caller,
) -> Option<impl Iterator<Item = Batch>> {
    // The page is decoded twice, because its parsed labels can take many times its size.
    let mut attributions = HashMap::new();
    if matches!(target, Target::Node(_)) {
        for stream in page.batches().flatten().flat_map(|batch| batch.streams) {
            let claim = claim_of(&stream.labels);
            if attributions.len() < limits::PAGE_PODS && !attributions.contains_key(&claim) {
                let answer = caller.ask(Callback::Attribute(claim.clone()))?;
                attributions.insert(claim, serde_json::from_str(&answer).ok()?);
            }
        }
    }

    let warn_lost = move |error: &_| tracing::warn!(%target, %error, "lines are lost");
    let batches = page.batches().filter_map(move |batch| batch.inspect_err(warn_lost).ok());
    Some(batches.map(move |mut batch| {
        for stream in &mut batch.streams {
            match target {
                Target::Node(node) => {
                    let attribution = attributions.get(&claim_of(&stream.labels)).unwrap_or(&Attribution::Unverified);
                    label_container_log(stream, node, attribution, &|callback| caller.ask(callback));
                }
                Target::Server(server) => label_server_log(Arc::make_mut(&mut stream.labels), server, kind),
            }
        }
        batch
    }))
}

pub(super) fn append_events(archive: &Archive, cursor: &str, lines: &[EventLine]) -> io::Result<()> {
    let mut namespaces: BTreeMap<[&str; 2], Lines> = BTreeMap::new();
    for line in lines {
        namespaces.entry([&line.namespace, &line.namespace_uid]).or_default().push(line.at, line.text.as_bytes());
    }
    let stream = |([namespace, uid], lines): ([&str; 2], Lines)| {
        let mut labels = Labels::new();
        set(&mut labels, [("job", EVENTS), ("namespace", namespace), (NAMESPACE_UID, uid)]);
        Stream { labels: Arc::new(labels), lines }
    };
    let batch = Batch { streams: namespaces.into_iter().map(stream).collect() };
    append(archive, EVENTS, cursor, &mut std::iter::once(batch))
}

fn append(archive: &Archive, source: &str, cursor: &str, batches: &mut dyn Iterator<Item = Batch>) -> io::Result<()> {
    match archive.append(source, cursor, batches) {
        // Skip the lines: they would be too large on every retry, and would block all later ones.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            tracing::warn!(source, %error, "lines are lost");
            archive.append(source, cursor, &mut std::iter::empty())
        }
        other => other,
    }
}

fn claim_of(labels: &Labels) -> PodClaim {
    let label = |name| labels.get(name).cloned();
    PodClaim {
        namespace: label("namespace").unwrap_or_default(),
        name: label("pod").unwrap_or_default(),
        uid: label(POD_UID),
    }
}

fn label_container_log(
    stream: &mut Stream,
    node: &str,
    attribution: &Attribution,
    ask: &dyn Fn(Callback) -> Option<String>,
) {
    // Without the pod's UID, old lines may be of a namesake that the servers no longer know.
    let is_within = |namespace: &NamespaceId| {
        stream.labels.contains_key(POD_UID)
            || stream.lines.times().iter().all(|at| at / 1_000_000_000 >= namespace.created)
    };
    let (job, uid) = match attribution {
        Attribution::Verified(Some(namespace)) if is_within(namespace) => (PODS, namespace.uid.as_str()),
        Attribution::Verified(_) => (PODS, UNKNOWN_UID),
        Attribution::Unverified => (UNVERIFIED, UNKNOWN_UID),
    };

    let labels = Arc::make_mut(&mut stream.labels);
    labels.retain(|name, _| OF_NODES.contains(&name.as_str()));
    set(labels, [("job", job), ("node", node), (NAMESPACE_UID, uid)]);
    if let Some(cron_job) = cron_job_callback(labels).and_then(ask) {
        set(labels, [("workload", &cron_job), ("workload_kind", "CronJob")]);
    }
}

fn label_server_log(labels: &mut Labels, server: &str, kind: Kind) {
    labels.retain(|name, _| kind == Kind::Changes && OF_SERVERS.contains(&name.as_str()));
    set(labels, [("job", if kind == Kind::Changes { CHANGES } else { AUDIT }), ("server", server)]);
    if kind == Kind::AuditOverflow {
        set(labels, [("overflow", "true")]);
    }
}

fn set<const N: usize>(labels: &mut Labels, pairs: [(&str, &str); N]) {
    labels.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
}

/// Returns the callback for the owner of a stream's Job, if it is a Job's.
fn cron_job_callback(labels: &Labels) -> Option<Callback> {
    labels.get("workload_kind").filter(|kind| *kind == "Job")?;
    Some(Callback::CronJobOf { namespace: labels.get("namespace")?.clone(), job: labels.get("workload")?.clone() })
}

#[cfg(test)]
mod tests {
    use pintle_client::SharedReflector;
    use serde_json::json;

    use super::*;
    use crate::pull::cron_job_of;

    #[test]
    fn a_node_cannot_write_audit_events_or_for_another_node() {
        let jobs = SharedReflector::detached();
        let owner =
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "nightly", "uid": "u", "controller": true});
        let job = json!({"metadata": {"namespace": "a", "name": "nightly-1", "ownerReferences": [owner]}});
        jobs.replace(vec![serde_json::from_value(job).expect("a job")]);
        let sent = json!({"job": "audit", "server": "s1", "node": "w2", "namespace_uid": "x", "namespace": "a", "workload": "nightly-1", "workload_kind": "Job"});
        let mut stream = Stream { labels: serde_json::from_value(sent).expect("labels"), lines: Lines::default() };
        label_container_log(&mut stream, "w1", &Attribution::Verified(None), &|callback| cron_job_of(&jobs, callback));
        assert_eq!(
            json!(stream.labels),
            json!({"job": "pods", "node": "w1", "namespace_uid": "unknown", "namespace": "a", "workload": "nightly", "workload_kind": "CronJob"})
        );
    }

    #[test]
    fn time_of_a_line_matters_only_without_the_uid_of_its_pod() {
        let attribution = Attribution::Verified(Some(NamespaceId { uid: "u".into(), created: 5 }));
        for (sent, second, want) in [(json!({POD_UID: "p"}), 4, "u"), (json!({}), 4, UNKNOWN_UID), (json!({}), 5, "u")]
        {
            let mut stream = Stream { labels: serde_json::from_value(sent).expect("labels"), lines: Lines::default() };
            stream.lines.push(second * 1_000_000_000, b"line");
            label_container_log(&mut stream, "w1", &attribution, &|_| None);
            assert_eq!(json!(stream.labels), json!({"job": "pods", "node": "w1", NAMESPACE_UID: want}));
        }
    }
}
