//! ImageLocality: prefers nodes that already have the pod's images. An image counts more the larger it is and the more
//! nodes have it; otherwise a single node with an image would attract every pod that uses it.

use std::sync::Arc;

use serde_json::Value;

use crate::field::Field;
use crate::framework::{CycleState, Plugin, Points, PreScore, Score, Sources};
use crate::limits::{IMAGE_MAX_PER_CONTAINER, IMAGE_MIN, MAX_SCORE};
use crate::state::{NodeInfo, PodInfo, Snapshot};

pub struct ImageLocality;

/// Cycle state, present if any node has one of the pod's images.
#[derive(Clone)]
struct Present {
    /// Indices into [`PodInfo::images`], each with the fraction of nodes that have the image.
    shares: Vec<(usize, f64)>,
    /// The size that gets the best score.
    most: i64,
}

impl ImageLocality {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { pre_score: Some(Arc::new(Self)), score: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }
}

impl PreScore for ImageLocality {
    fn pre_score(&self, state: &mut CycleState, pod: &PodInfo, snapshot: &Snapshot, _: &[Arc<NodeInfo>]) {
        let share = |image| Some(*snapshot.image_nodes.get(image)? as f64 / snapshot.nodes.len().max(1) as f64);
        let shares: Vec<_> =
            pod.images.iter().enumerate().filter_map(|(at, image)| Some((at, share(image)?))).collect();
        let Some(spec) = pod.spec().filter(|_| !shares.is_empty()) else { return };
        // As upstream, the images of volumes add to the size, and not to what it is measured against.
        let containers = spec.containers.len() + spec.init_containers.as_ref().map_or(0, Vec::len);
        let most = IMAGE_MAX_PER_CONTAINER * i64::from(u16::try_from(containers.max(1)).unwrap_or(u16::MAX));
        state.put(Present { shares, most });
    }
}

impl Score for ImageLocality {
    fn scores(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Present>().is_some()
    }

    fn score(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        let Some(Present { shares, most }) = state.get() else { return 0 };
        let size = |(at, share): &(usize, f64)| Some((*node.images.get(pod.images.get(*at)?)? as f64 * share) as i64);
        let total = shares.iter().filter_map(size).fold(0, i64::saturating_add);
        MAX_SCORE * (total.clamp(IMAGE_MIN, *most) - IMAGE_MIN) / (most - IMAGE_MIN)
    }
}
