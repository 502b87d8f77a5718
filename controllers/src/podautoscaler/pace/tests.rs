//! Scripts of recommendations over time, under upstream's default behavior and others.

use pintle_base::clock;
use serde_json::{Value, json};

use super::*;

/// Runs `want n` (replicas that come out, and whether they were limited), `scale n`, `tick seconds` from `current`
/// replicas on, within 1 and 100.
#[track_caller]
fn check(current: i32, behavior: Value, script: &str, want: &str) {
    let behavior: Option<HorizontalPodAutoscalerBehavior> = serde_json::from_value(behavior).expect("behavior");
    let (mut now, mut replicas, mut out) = (clock::now(), current, Vec::new());
    let mut history = History::new(replicas, now);
    for line in script.split(';').map(str::trim) {
        let (word, number) = line.split_once(' ').expect("word number");
        let number: i32 = number.parse().expect("number");
        match word {
            "want" => {
                let bounds = Bounds { current: replicas, min: 1, max: 100 };
                let paced = history.pace(number, bounds, behavior.as_ref(), now);
                let why = if paced.limited { paced.limit.0 } else { paced.able.0 };
                out.push(format!("{}:{why}", paced.replicas));
            }
            "scale" => {
                history.note(replicas, number, now);
                replicas = number;
            }
            "tick" => now += duration(number),
            _ => panic!("unknown line {line}"),
        }
    }
    assert_eq!(out.join(" "), want, "{script}");
}

fn rules(up: Value, down: Value) -> Value {
    json!({"scaleUp": up, "scaleDown": down})
}

fn policy(kind: &str, value: i32, seconds: i32) -> Value {
    json!({"policies": [{"type": kind, "value": value, "periodSeconds": seconds}]})
}

#[test]
fn default_behavior_at_most_doubles_and_scales_down_after_five_minutes() {
    check(3, json!(null), "want 5; want 100; want 4", "5:ReadyForNewScale 6:ScaleUpLimit 6:ScaleUpLimit");
    check(1, json!(null), "want 9", "4:ScaleUpLimit");
    check(60, json!(null), "want 200", "100:TooManyReplicas");
    check(
        10,
        json!(null),
        "want 5; tick 299; want 5; tick 2; want 5",
        "10:ScaleDownStabilized 10:ScaleDownStabilized 5:ReadyForNewScale",
    );
    check(10, json!(null), "tick 301; want 0", "1:TooFewReplicas");
}

#[test]
fn stabilization_windows_pick_recommendation_closest_to_current() {
    let both = json!({"stabilizationWindowSeconds": 60, "policies": [{"type": "Percent", "value": 1000, "periodSeconds": 15}]});
    let both = rules(both.clone(), both);
    check(
        5,
        both.clone(),
        "tick 61; want 5; tick 15; want 9; tick 50; want 9",
        "5:ReadyForNewScale 5:ScaleUpStabilized 9:ReadyForNewScale",
    );
    check(
        5,
        both,
        "want 2; tick 61; want 3; tick 10; want 2",
        "5:ScaleDownStabilized 3:ReadyForNewScale 3:ScaleDownStabilized",
    );
}

#[test]
fn scaling_policies_count_changes_within_their_period() {
    let at_once =
        json!({"stabilizationWindowSeconds": 0, "policies": [{"type": "Pods", "value": 3, "periodSeconds": 60}]});
    let pods = rules(policy("Pods", 4, 60), at_once);
    check(
        5,
        pods.clone(),
        "want 20; scale 9; tick 30; want 20; tick 30; want 20",
        "9:ScaleUpLimit 9:ScaleUpLimit 13:ScaleUpLimit",
    );
    check(
        9,
        pods.clone(),
        "want 1; scale 6; tick 30; want 1; tick 30; want 1",
        "6:ScaleDownLimit 6:ScaleDownLimit 3:ScaleDownLimit",
    );
    check(9, pods, "scale 6; want 20", "13:ScaleUpLimit");
    check(3, rules(policy("Percent", 10, 60), json!({})), "want 9", "4:ScaleUpLimit");
}

#[test]
fn select_policy_chooses_by_size_of_change() {
    let chosen = |select: &str| {
        let list = json!([{"type": "Pods", "value": 4, "periodSeconds": 60}, {"type": "Percent", "value": 50, "periodSeconds": 60}]);
        let rules = json!({"selectPolicy": select, "policies": list, "stabilizationWindowSeconds": 0});
        json!({"scaleUp": rules, "scaleDown": rules})
    };
    check(20, chosen("Max"), "want 99; want 1", "30:ScaleUpLimit 10:ScaleDownLimit");
    check(20, chosen("Min"), "want 99; want 1", "24:ScaleUpLimit 16:ScaleDownLimit");
    check(20, chosen("Disabled"), "want 99; want 1", "20:ScaleUpLimit 20:ScaleDownLimit");
}

#[test]
fn scaling_history_is_bounded() {
    let mut now = clock::now();
    let mut history = History::new(1, now);
    for _ in 0..1000 {
        now += limits::AUTOSCALER_PERIOD;
        history.note(1, 2, now);
        history.pace(2, Bounds { current: 2, min: 1, max: 3 }, None, now);
    }
    assert!(history.recommended.len() <= 241 && history.raised.len() <= 241);
}
