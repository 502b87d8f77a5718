//! HPA scaling behavior: stabilization windows over recent recommendations, and rate policies over recent scale events.
//! Pure.

mod checkpoint;

use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};
use pintle_base::clock::Instant;

use crate::limits;
pub use checkpoint::Checkpoint;

/// Reason and message of a condition.
pub type Reason = (&'static str, &'static str);

const READY: Reason = ("ReadyForNewScale", "recommended size matches current size");
const STEADY_UP: Reason = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const STEADY_DOWN: Reason = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const WITHIN: Reason = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_FEW: Reason = ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const TOO_MANY: Reason = ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FAST_UP: Reason =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: Reason =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");

/// Without a `behavior`, replicas may double at once, and may always grow to `GROWTH_LEAST`.
const GROWTH: i32 = 2;
const GROWTH_LEAST: i32 = 4;

/// The recent recommendations and scale events of one workload.
#[derive(Debug)]
pub struct History {
    recommended: Vec<(Instant, i32)>,
    /// By how many replicas it grew and shrank.
    raised: Vec<(Instant, i32)>,
    lowered: Vec<(Instant, i32)>,
}

/// The current replicas, and the HPA's minimum and maximum.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub current: i32,
    pub min: i32,
    pub max: i32,
}

/// A recommendation after stabilization and limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Paced {
    pub replicas: i32,
    /// The reason and message of the condition `AbleToScale`.
    pub able: Reason,
    /// Whether the bounds or the policies changed it, and how.
    pub limited: bool,
    pub limit: Reason,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Up,
    Down,
}

impl History {
    /// Starts the history of a workload, with its current replicas as the first recommendation.
    pub fn new(replicas: i32, now: Instant) -> Self {
        Self { recommended: vec![(now, replicas)], raised: Vec::new(), lowered: Vec::new() }
    }

    /// Records a scale event.
    pub fn note(&mut self, from: i32, to: i32, now: Instant) {
        let list = if to > from { &mut self.raised } else { &mut self.lowered };
        list.push((now, from.abs_diff(to).try_into().unwrap_or(i32::MAX)));
    }

    /// Applies stabilization, policies and bounds to the `wanted` replicas.
    pub fn pace(
        &mut self,
        wanted: i32,
        bounds: Bounds,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        now: Instant,
    ) -> Paced {
        self.forget(now);
        let (steady, way) = match behavior {
            None => (self.highest(wanted, limits::DOWNSCALE_WINDOW, now), STEADY_DOWN),
            Some(behavior) => {
                let seconds = |rules: &Option<HPAScalingRules>| rules.as_ref()?.stabilization_window_seconds;
                let up = seconds(&behavior.scale_up).map_or(Duration::ZERO, duration);
                let down = seconds(&behavior.scale_down).map_or(limits::DOWNSCALE_WINDOW, duration);
                let (low, high) = (self.lowest(wanted, up, now), self.highest(wanted, down, now));
                let way = if wanted >= bounds.current { STEADY_UP } else { STEADY_DOWN };
                (bounds.current.max(low).min(high), way)
            }
        };
        self.recommended.push((now, wanted));
        let (replicas, limit) = match behavior {
            None => within(steady, bounds),
            Some(behavior) => self.within_policies(steady, bounds, behavior, now),
        };
        Paced { replicas, able: if steady == wanted { READY } else { way }, limited: replicas != steady, limit }
    }

    /// Drops what no window and no policy can reach.
    fn forget(&mut self, now: Instant) {
        let keep = |list: &mut Vec<(Instant, i32)>| list.retain(|(at, _)| now - *at < limits::SCALING_MEMORY);
        [&mut self.recommended, &mut self.raised, &mut self.lowered].into_iter().for_each(keep);
    }

    fn lowest(&self, wanted: i32, window: Duration, now: Instant) -> i32 {
        recent(&self.recommended, window, now).fold(wanted, i32::min)
    }

    fn highest(&self, wanted: i32, window: Duration, now: Instant) -> i32 {
        recent(&self.recommended, window, now).fold(wanted, i32::max)
    }

    fn within_policies(
        &self,
        wanted: i32,
        bounds: Bounds,
        behavior: &HorizontalPodAutoscalerBehavior,
        now: Instant,
    ) -> (i32, Reason) {
        if wanted > bounds.current {
            let limit = self.reach(Way::Up, behavior.scale_up.as_ref(), bounds.current, now).max(bounds.current);
            let (most, why) = if bounds.max > limit { (limit, TOO_FAST_UP) } else { (bounds.max, TOO_MANY) };
            if wanted > most {
                return (most, why);
            }
        } else if wanted < bounds.current {
            let limit = self.reach(Way::Down, behavior.scale_down.as_ref(), bounds.current, now).min(bounds.current);
            let (least, why) = if bounds.min < limit { (limit, TOO_FAST_DOWN) } else { (bounds.min, TOO_FEW) };
            if wanted < least {
                return (least, why);
            }
        }
        (wanted, WITHIN)
    }

    /// The replica count that the policies of `rules` allow in the direction `way`.
    fn reach(&self, way: Way, rules: Option<&HPAScalingRules>, current: i32, now: Instant) -> i32 {
        let Some(rules) = rules else { return current };
        let select = rules.select_policy.as_deref().unwrap_or("Max");
        if select == "Disabled" {
            return current;
        }
        let ends = rules.policies.iter().flatten().map(|policy| {
            let sum = |list: &[(Instant, i32)]| {
                recent(list, duration(policy.period_seconds), now).fold(0, i32::saturating_add)
            };
            let start = current.saturating_sub(sum(&self.raised)).saturating_add(sum(&self.lowered));
            let share = f64::from(policy.value) / 100.0;
            match (way, policy.type_.as_str()) {
                // Rounded up: a small share of few replicas must still let them grow.
                (Way::Up, "Percent") => (f64::from(start) * (1.0 + share)).ceil() as i32,
                (Way::Down, "Percent") => (f64::from(start) * (1.0 - share)) as i32,
                (Way::Up, _) => start.saturating_add(policy.value),
                (Way::Down, _) => start.saturating_sub(policy.value),
            }
        });
        // The largest change ends with the most replicas on the way up, and with the fewest on the way down.
        let end = if (way == Way::Up) == (select != "Min") { ends.max() } else { ends.min() };
        end.unwrap_or(current)
    }
}

fn duration(seconds: i32) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

/// The values recorded less than `window` ago.
fn recent(list: &[(Instant, i32)], window: Duration, now: Instant) -> impl Iterator<Item = i32> {
    list.iter().filter(move |(at, _)| now - *at < window).map(|(_, number)| *number)
}

/// Without policies: between the bounds, and not too fast, because metrics can be wrong.
fn within(wanted: i32, bounds: Bounds) -> (i32, Reason) {
    let limit = bounds.current.saturating_mul(GROWTH).max(GROWTH_LEAST);
    let (most, why) = if bounds.max > limit { (limit, TOO_FAST_UP) } else { (bounds.max, TOO_MANY) };
    match wanted {
        _ if wanted < bounds.min => (bounds.min, TOO_FEW),
        _ if wanted > most => (most, why),
        _ => (wanted, WITHIN),
    }
}

#[cfg(test)]
mod tests;
