//! TaintToleration: rejects nodes with `NoSchedule` or `NoExecute` taints that the pod does not tolerate, and scores
//! `PreferNoSchedule` taints lower.

use std::sync::{Arc, LazyLock};

use k8s_openapi::api::core::v1::Taint;
use serde_json::Value;

use super::stretch;
use crate::field::Field;
use crate::framework::{Change, ClusterEvent, CycleState, Filter, Plugin, Points, Rejection, Score, Sources};
use crate::state::{NodeInfo, PodInfo, Snapshot, tolerates};

pub struct TaintToleration;

impl TaintToleration {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { filter: Some(Arc::new(Self)), score: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::NODE_TAINTS
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        change.node.is_none_or(|node| untolerated(pod, node).is_none())
    }
}

/// The first taint that keeps `pod` off `node`.
pub(super) fn untolerated<'a>(pod: &PodInfo, node: &'a NodeInfo) -> Option<&'a Taint> {
    let hard = |taint: &&Taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute");
    node.taints.iter().filter(hard).find(|taint| !tolerates(&pod.tolerations, taint))
}

/// True if `pod` tolerates cordoned nodes.
pub(super) fn tolerates_unschedulable(pod: &PodInfo) -> bool {
    static MARK: LazyLock<Taint> = LazyLock::new(|| Taint {
        key: "node.kubernetes.io/unschedulable".to_owned(),
        effect: "NoSchedule".to_owned(),
        value: None,
        time_added: None,
    });
    tolerates(&pod.tolerations, &MARK)
}

impl Filter for TaintToleration {
    fn filter(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        match untolerated(pod, node) {
            None => Ok(()),
            Some(_) => Err(Rejection::unresolvable("node(s) had untolerated taint(s)")),
        }
    }
}

impl Score for TaintToleration {
    fn score(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        let soft = node.taints.iter().filter(|taint| taint.effect == "PreferNoSchedule");
        i64::try_from(soft.filter(|taint| !tolerates(&pod.tolerations, taint)).count()).unwrap_or(i64::MAX)
    }

    fn normalize(&self, _: &CycleState, _: &[Arc<NodeInfo>], scores: &mut [i64]) {
        stretch(scores, true);
    }
}
