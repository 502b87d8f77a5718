//! The full Filter and Score results for every node, used by `pintle why`, by rebalancing and by the comparison with
//! upstream. Pure.

use std::sync::Arc;

use super::{Rating, pre_filter};
use crate::framework::{CycleState, Profile, Rejection};
use crate::state::{NodeInfo, PodInfo, Snapshot};

/// The Filter and Score result for one node.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub node: Arc<NodeInfo>,
    /// The points of each plugin that scores the pod, with its weight; or the first plugin that rejects the node, and
    /// why.
    pub outcome: Result<Vec<(&'static str, i64)>, (&'static str, Rejection)>,
}

impl Verdict {
    /// The sum of the points, if the node fits.
    pub fn total(&self) -> Option<i64> {
        self.outcome.as_ref().ok().map(|points| points.iter().map(|(_, points)| points).sum())
    }
}

/// Returns a verdict for every node of the snapshot, in its order. Extenders are not called.
///
/// # Errors
/// The PreFilter plugin that rejects the pod, and its reason.
pub fn evaluate(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
) -> Result<Vec<Verdict>, (&'static str, Rejection)> {
    let mut state = CycleState::default();
    let only = pre_filter(profile, snapshot, pod, &mut state)?;
    let filters = profile.filters(&state, pod);
    let verdict = |node: &Arc<NodeInfo>| {
        let fits = match only.as_ref().filter(|only| !only.names.contains(&node.name)) {
            Some(only) => Err((only.plugins[0], Rejection::unresolvable(only.reason()))),
            None => filters.fits(&state, pod, node, &snapshot.nominations.before(pod, &node.name)),
        };
        Verdict { node: Arc::clone(node), outcome: fits.map(|()| Vec::new()) }
    };
    let mut verdicts: Vec<Verdict> = snapshot.nodes.iter().map(verdict).collect();
    let fitting: Vec<_> = verdicts.iter().filter(|one| one.outcome.is_ok()).map(|one| Arc::clone(&one.node)).collect();
    if !fitting.is_empty() {
        let rating = Rating::of(profile, snapshot, pod, &mut state, &fitting);
        for (at, points) in verdicts.iter_mut().filter_map(|one| one.outcome.as_mut().ok()).enumerate() {
            *points = rating.points(at).collect();
        }
    }
    Ok(verdicts)
}
