//! Simulates the pods of a plan's workloads: admits them in a dry run, charges them to quotas, and schedules them in a
//! copy of the cluster.
//!
//! Each workload gets only the capacity and quota that the earlier ones in the manifests have left.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http::Method;
use pintle_api::quota::{self, Change, Resource};
use pintle_api::selector::Labels;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::Reflectors;
use pintle_common::output::plain;
use pintle_common::progress::periodic::during;
use pintle_diagnose::Source;
use pintle_scheduler::config::Configuration;
use pintle_scheduler::published;
use pintle_scheduler::trial::Trial;
use serde::Serialize;
use serde_json::{Value, json};

use super::segment;
use crate::access::Access;
use crate::manifests::{self, Manifest, text};

/// The maximum number of simulated pods per workload, which is upstream's limit for a whole cluster.
const TRIED: usize = 150_000;
const READING: Duration = Duration::from_secs(60);

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Pods {
    /// Existing pods that would be replaced or scaled down.
    pub ending: usize,
    /// New pods, by their node.
    pub nodes: BTreeMap<String, usize>,
    pub evicted: Vec<String>,
    pub waiting: usize,
    pub why_waiting: String,
    pub refused: usize,
    pub why_refused: String,
    /// The aspects that the simulation could not take into account.
    pub left_out: Vec<String>,
}

pub struct Placer<'a> {
    access: &'a Access,
    manifests: &'a [Manifest],
    /// Created for the first pod, so that other objects need no permission to read the whole cluster.
    trial: Option<Trial>,
    /// The quotas of each namespace, with what the plan has used so far.
    quotas: BTreeMap<String, Vec<Value>>,
    made: usize,
}

/// How many pods a workload has at once; `None` for other kinds.
fn wanted(object: &Value) -> Option<usize> {
    let count = |field: &str| object["spec"][field].as_u64().and_then(|count| usize::try_from(count).ok());
    match (text(object, "/apiVersion"), text(object, "/kind")) {
        ("v1", "Pod") => Some(1),
        ("apps/v1", "Deployment" | "StatefulSet" | "ReplicaSet") | ("v1", "ReplicationController") => count("replicas"),
        ("batch/v1", "Job") if object["spec"]["suspend"] == true => Some(0),
        ("batch/v1", "Job") => count("parallelism").into_iter().chain(count("completions")).min(),
        _ => None,
    }
}

impl<'a> Placer<'a> {
    pub fn new(access: &'a Access, manifests: &'a [Manifest]) -> Self {
        Self { access, manifests, trial: None, quotas: BTreeMap::new(), made: 0 }
    }

    /// Simulates the pods of a workload that changes from `before` to `after` in `namespace`. Returns `None` if its
    /// pods would not change.
    pub async fn place(&mut self, namespace: &str, before: Option<&Value>, after: &Value) -> Result<Option<Pods>> {
        if after["kind"] == "DaemonSet" && before.is_none_or(|before| before["spec"] != after["spec"]) {
            return Ok(Some(Pods { left_out: vec!["the pods of DaemonSets".to_owned()], ..Pods::default() }));
        }
        let (Some(count), had) = (wanted(after), before.and_then(wanted).unwrap_or(0)) else { return Ok(None) };
        let rolls = matches!(text(after, "/kind"), "Deployment" | "StatefulSet");
        let is_replaced = rolls && before.is_some_and(|before| before["spec"]["template"] != after["spec"]["template"]);
        let staying = if is_replaced { 0 } else { had.min(count) };
        if staying == had && staying == count {
            return Ok(None);
        }
        let mut pods = Pods { ending: had - staying, ..Pods::default() };
        if let Some(before) = before.filter(|_| pods.ending > 0) {
            let uids = self.pods_of(namespace, before).await?;
            let trial = self.trial().await?;
            uids.iter().skip(staying).for_each(|uid| trial.remove(uid));
        }
        if count > staying {
            // A pod that replaces another takes that one's share of the quotas.
            self.add(namespace, after, count - staying, pods.ending, &mut pods).await?;
        }
        Ok(Some(pods))
    }

    async fn add(
        &mut self,
        namespace: &str,
        workload: &Value,
        count: usize,
        uncharged: usize,
        pods: &mut Pods,
    ) -> Result<()> {
        let mut pod = match self.admitted(workload).await {
            Ok(pod) => pod,
            Err(why) => {
                (pods.refused, pods.why_refused) = (count, why);
                return Ok(());
            }
        };
        pod["metadata"]["namespace"] = namespace.into();
        self.leave_out(workload, &mut pod, pods);
        let typed: k8s_openapi::api::core::v1::Pod =
            serde_json::from_value(pod.clone()).context("read the pod that the API has admitted")?;
        for number in 0..count.min(TRIED) {
            if number >= uncharged
                && let Err(why) = self.charge(namespace, &pod).await
            {
                (pods.refused, pods.why_refused) = (count - number, why);
                break;
            }
            // An identical pod in the same cluster would wait too.
            if pods.waiting > 0 {
                pods.waiting += 1;
                continue;
            }
            self.made += 1;
            let mut one = typed.clone();
            (one.metadata.uid, one.metadata.name) =
                (Some(format!("trial-{}", self.made)), Some(format!("{}-{number}", text(workload, "/metadata/name"))));
            match self.trial().await?.place(one) {
                Ok(placed) => {
                    *pods.nodes.entry(placed.node).or_default() += 1;
                    pods.evicted.extend(placed.victims.iter().map(ToString::to_string));
                }
                Err(why) => (pods.waiting, pods.why_waiting) = (1, why),
            }
        }
        if count > TRIED && pods.refused == 0 {
            pods.left_out.push(format!("the pods after the first {TRIED}"));
        }
        Ok(())
    }

    /// Returns a pod of the workload after admission, with defaults, limits and priority, or the reason for its
    /// rejection.
    async fn admitted(&self, workload: &Value) -> Result<Value, String> {
        if workload["kind"] == "Pod" {
            return Ok(workload.clone());
        }
        let template = &workload["spec"]["template"];
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": template["spec"], "metadata": {
            "name": format!("{}-on-trial", text(workload, "/metadata/name")), "labels": template["metadata"]["labels"], "annotations": template["metadata"]["annotations"]}});
        let claims = workload["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
        let own = claims.map(|claim| json!({"name": claim["metadata"]["name"], "emptyDir": {}}));
        pod["spec"]["volumes"] =
            template["spec"]["volumes"].as_array().into_iter().flatten().cloned().chain(own).collect();
        let class = self.stand_in(&mut pod);
        let path = format!("/api/v1/namespaces/{}/pods?dryRun=All", segment(text(workload, "/metadata/namespace")));
        let mut pod = self.access.send(Method::POST, path, &pod).await.map_err(|refusal| {
            refusal.message.split_once("is forbidden: ").map_or(refusal.message.as_str(), |(_, why)| why).to_owned()
        })?;
        if let Some(class) = class {
            (pod["spec"]["priority"], pod["spec"]["preemptionPolicy"]) =
                (class["value"].clone(), class["preemptionPolicy"].clone());
        }
        Ok(pod)
    }

    /// Removes a pod's references to objects that exist only in the manifests, since admission would not find them.
    /// Returns its PriorityClass, if that is one of them.
    pub fn stand_in(&self, pod: &mut Value) -> Option<&'a Value> {
        let (is_pod, manifests) = (pod["kind"] == "Pod", self.manifests);
        let spec = pod.get_mut("spec")?.as_object_mut().filter(|_| is_pod)?;
        let mut take = |field: &str, kind: &str| {
            let named = manifests
                .iter()
                .find(|one| one.kind == kind && spec.get(field).is_some_and(|name| *name == one.name))?;
            spec.remove(field);
            Some(&named.object)
        };
        take("serviceAccountName", "ServiceAccount");
        take("serviceAccount", "ServiceAccount");
        take("priorityClassName", "PriorityClass")
    }

    /// Removes the PVCs and ResourceClaims that the scheduler cannot know yet from `pod`, and notes what the simulation
    /// ignores.
    fn leave_out(&self, workload: &Value, pod: &mut Value, pods: &mut Pods) {
        let mut volumes = pod["spec"]["volumes"].as_array().cloned().unwrap_or_default();
        let all = volumes.len();
        volumes.retain(|volume| {
            volume.get("ephemeral").is_none()
                && !manifests::has(
                    self.manifests,
                    "PersistentVolumeClaim",
                    text(volume, "/persistentVolumeClaim/claimName"),
                )
        });
        let spec = &pod["spec"];
        let rows = [
            (
                volumes.len() < all || workload["spec"].get("volumeClaimTemplates").is_some(),
                "the volumes of PVCs that come with it",
            ),
            (spec.get("schedulingGates").is_some(), "its scheduling gates"),
            (spec["schedulerName"] != "default-scheduler", "that another scheduler places it"),
            (spec.get("resourceClaims").is_some(), "its resource claims"),
            (
                spec.get("schedulingGroup").is_some()
                    || workload["metadata"]["annotations"].get("pintle.io/gang").is_some(),
                "that its pods start together or not at all",
            ),
        ];
        pods.left_out.extend(rows.iter().filter(|(is_so, _)| *is_so).map(|(_, what)| (*what).to_owned()));
        pod["spec"]["volumes"] = volumes.into();
        pod["spec"]["resourceClaims"] = Value::Null;
    }

    /// Charges `pod` to the quotas of its namespace. The error is the API server's message for an exceeded quota.
    async fn charge(&mut self, namespace: &str, pod: &Value) -> Result<(), String> {
        if !self.quotas.contains_key(namespace) {
            // A user who may not read the quotas still gets the dry run's check of the first pod.
            let list = self
                .access
                .json(format!("/api/v1/namespaces/{}/resourcequotas", segment(namespace)))
                .await
                .unwrap_or_default();
            self.quotas.insert(namespace.to_owned(), list["items"].as_array().cloned().unwrap_or_default());
        }
        let quotas = self.quotas.entry(namespace.to_owned()).or_default();
        let change = Change { resource: Resource { group: "", name: "pods" }, subresource: "", new: pod, old: None };
        let now = jiff::Timestamp::try_from(clock::wall()).unwrap_or_default();
        for (at, used) in quota::charge(&quotas.iter().collect::<Vec<_>>(), &change, now)? {
            quotas[at]["status"]["used"] = used.to_value();
        }
        Ok(())
    }

    /// The uids of the workload's present pods.
    async fn pods_of(&self, namespace: &str, workload: &Value) -> Result<Vec<String>> {
        let selector = &workload["spec"]["selector"];
        let labels = match workload["kind"] == "ReplicationController" {
            true => Labels::from_map(selector.as_object()),
            false => Labels::from_selector(Some(selector)).map_err(|error| anyhow!("{error}"))?,
        };
        let list = self
            .access
            .json(format!(
                "/api/v1/namespaces/{}/pods?labelSelector={}",
                segment(namespace),
                segment(&labels.to_string())
            ))
            .await?;
        Ok(list["items"].as_array().into_iter().flatten().map(|pod| text(pod, "/metadata/uid").to_owned()).collect())
    }

    async fn trial(&mut self) -> Result<&mut Trial> {
        let trial = match self.trial.take() {
            Some(trial) => trial,
            None => trial(self.access).await?,
        };
        Ok(self.trial.insert(trial))
    }
}

/// Loads a copy of the cluster in which to simulate scheduling, with its scheduler's configuration.
pub async fn trial(access: &Access) -> Result<Trial> {
    // Check the permissions first, because reflectors would retry forever.
    for resource in ["pods", "nodes", "persistentvolumes"] {
        let listed = access.get(format!("/api/v1/{resource}?limit=1")).await;
        listed.context("placing pods needs a scheduler's permissions to read the cluster")?;
    }
    let configuration = published::read(&access.client).await.unwrap_or_else(|why| {
        eprintln!("note: the scheduler's default rules are used, since its own cannot be read: {}", plain(&why));
        Configuration::default()
    });
    let reflectors = Reflectors::for_controllers(access.client.clone(), &Group::new("plan"));
    let read = during("reading the cluster", clock::timeout(READING, Trial::with(&reflectors, &configuration))).await;
    let read = read.context("the cluster could not be read within a minute; this needs the read permissions of the roles system:kube-scheduler and system:volume-scheduler")?;
    read.map_err(|why| anyhow!("the scheduler's configuration: {why}"))
}
