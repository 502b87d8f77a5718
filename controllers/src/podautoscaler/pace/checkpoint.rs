//! The stored form of a [`History`], from which the next leader continues. Pure.
//!
//! It omits the recommendations that no window can select, and the time of the latest one, so it does not change while
//! the recommendation is steady.

use std::time::Duration;

use pintle_base::clock::Instant;
use serde::{Deserialize, Serialize};

use super::History;
use crate::limits;

/// Times are `Instant`s in memory and Unix seconds in JSON. The lists are ordered oldest first.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint<T> {
    /// The HPA's UID. A copy of the object must not inherit the history.
    uid: String,
    /// The target's replicas after the listed scale events.
    replicas: i32,
    latest: i32,
    earlier: Vec<(T, i32)>,
    raised: Vec<(T, i32)>,
    lowered: Vec<(T, i32)>,
}

impl<T: Copy> Checkpoint<T> {
    fn map_times<U>(&self, convert: impl Fn(T) -> U) -> Checkpoint<U> {
        let list = |entries: &[(T, i32)]| -> Vec<(U, i32)> {
            entries.iter().map(|(at, count)| (convert(*at), *count)).collect()
        };
        Checkpoint {
            uid: self.uid.clone(),
            replicas: self.replicas,
            latest: self.latest,
            earlier: list(&self.earlier),
            raised: list(&self.raised),
            lowered: list(&self.lowered),
        }
    }
}

impl Checkpoint<Instant> {
    /// Returns `None` if the text would be too long to store.
    pub fn encode(&self, now: Instant, unix_now: i64) -> Option<String> {
        // One second covers the fraction that `unix_now` lacks, so that no window ends early.
        let stored = self.map_times(|at| (unix_now + 1).saturating_sub_unsigned((now - at).as_secs()));
        serde_json::to_string(&stored).ok().filter(|text| text.len() <= limits::SCALING_HISTORY_BYTES)
    }
}

impl History {
    pub fn checkpoint(&self, uid: &str, replicas: i32) -> Checkpoint<Instant> {
        let latest = self.recommended.last().map_or(replicas, |(_, count)| *count);
        let mut lowest = latest;
        let mut highest = latest;
        let mut earlier = Vec::new();
        for &(at, count) in self.recommended.iter().rev() {
            if !(lowest..=highest).contains(&count) {
                earlier.push((at, count));
                lowest = lowest.min(count);
                highest = highest.max(count);
            }
        }
        earlier.reverse();

        Checkpoint {
            uid: uid.to_owned(),
            replicas,
            latest,
            earlier,
            raised: self.raised.clone(),
            lowered: self.lowered.clone(),
        }
    }

    /// Returns `None` unless `text` is a checkpoint of the HPA `uid`. `replicas` are the target's current ones.
    pub fn restore(text: &str, uid: &str, replicas: i32, now: Instant, unix_now: i64) -> Option<Self> {
        let stored: Checkpoint<i64> = serde_json::from_str(text).ok()?;
        if stored.uid != uid {
            return None;
        }

        let saved = stored.map_times(|at| {
            let age = Duration::from_secs(u64::try_from(unix_now.saturating_sub(at)).unwrap_or(0));
            now.checked_sub(age.min(limits::SCALING_MEMORY)).unwrap_or(now)
        });
        let mut history = Self { recommended: saved.earlier, raised: saved.raised, lowered: saved.lowered };
        history.recommended.push((now, saved.latest));
        if saved.replicas != replicas {
            // The previous leader may have scaled the target just before its term ended.
            history.note(saved.replicas, replicas, now);
            history.recommended.push((now, replicas));
        }
        Some(history)
    }

    /// Lowers the recommendations to at most `replicas`, so that they can delay a scale-down but cause no scale-up.
    pub fn cap(&mut self, replicas: i32) {
        for (_, count) in &mut self.recommended {
            *count = replicas.min(*count);
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerBehavior;
    use pintle_base::clock;
    use serde_json::json;

    use super::super::Bounds;
    use super::*;

    /// The replicas of a target that starts with 10, after syncs that are 100 s apart, each by a new leader.
    fn with_elections(recommendations: &[i32], behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Vec<i32> {
        let mut now = clock::now();
        let mut unix_now = 1000;
        let mut current = 10;
        let mut history = History::new(current, now);
        let mut results = Vec::new();
        for wanted in recommendations {
            let next = history.pace(*wanted, Bounds { current, min: 1, max: 20 }, behavior, now).replicas;
            history.note(current, next, now);
            current = next;
            results.push(current);

            let text = history.checkpoint("u", current).encode(now, unix_now).unwrap();
            now += Duration::from_secs(100);
            unix_now += 100;
            history = History::restore(&text, "u", current, now, unix_now).unwrap();
        }
        results
    }

    #[test]
    fn stabilization_window_survives_elections() {
        assert_eq!(with_elections(&[2, 6, 2, 2, 2, 2, 2], None), [10, 10, 10, 10, 6, 6, 2]);
    }

    #[test]
    fn rate_policy_survives_elections() {
        let behavior = json!({"scaleUp": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 250}]}});
        let behavior: HorizontalPodAutoscalerBehavior = serde_json::from_value(behavior).unwrap();
        assert_eq!(with_elections(&[20; 4], Some(&behavior)), [11, 11, 11, 12]);
    }

    #[test]
    fn steady_recommendation_needs_no_write() {
        let now = clock::now();
        let mut history = History::new(3, now);
        let before = history.checkpoint("u", 3);
        history.pace(3, Bounds { current: 3, min: 1, max: 9 }, None, now + limits::AUTOSCALER_PERIOD);
        assert_eq!(history.checkpoint("u", 3), before);
    }

    #[test]
    fn unrecorded_scale_counts_and_foreign_text_is_ignored() {
        let now = clock::now();
        let text = History::new(3, now).checkpoint("u", 3).encode(now, 0).unwrap();
        let history = History::restore(&text, "u", 5, now, 0).unwrap();
        assert_eq!(history.raised, [(now, 2)]);
        assert_eq!(history.highest(1, limits::DOWNSCALE_WINDOW, now), 5);
        assert!(History::restore(&text, "copy", 3, now, 0).is_none());
        assert!(History::restore("{}", "u", 3, now, 0).is_none());
    }
}
