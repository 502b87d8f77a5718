//! Tests from metric results to the new replica count, conditions and Events.

use pintle_base::clock;
use serde_json::{Value, json};

use super::*;

/// The resize, each condition with its reason, and the reasons of Events, for an HPA from 2 to 10 replicas.
fn settle(replicas: i32, evaluated: MetricResults) -> (Option<Resize>, String, Vec<&'static str>, Value) {
    let target = json!({"kind": "Deployment", "name": "web"});
    let autoscaler = json!({"metadata": {}, "spec": {"minReplicas": 2, "maxReplicas": 10, "scaleTargetRef": target},
        "status": {"desiredReplicas": 7}});
    let autoscaler: HorizontalPodAutoscaler = serde_json::from_value(autoscaler).expect("autoscaler");
    let mut report = Report::new(&autoscaler, Timestamp::UNIX_EPOCH);
    let now = clock::now();
    let mut history = History::new(1, now);
    let resize = plan(&autoscaler.spec, replicas, evaluated, &mut history, now, &mut report);
    let conditions = report.status.conditions.clone().unwrap_or_default();
    let summary = conditions.iter().map(|condition| {
        format!("{}={}:{}", condition.type_, condition.status, condition.reason.as_deref().unwrap_or_default())
    });
    let notes = report.notes.iter().map(|note| note.reason).collect();
    (resize, summary.collect::<Vec<_>>().join(" "), notes, serde_json::to_value(report.status).expect("json"))
}

fn offer(replicas: i32, metric: &str) -> Result<Offer, Refusal> {
    let status = MetricStatus { type_: "Pods".to_owned(), ..MetricStatus::default() };
    Ok(Offer { replicas, metric: metric.to_owned(), status })
}

fn refusal() -> Result<Offer, Refusal> {
    Err(Refusal { reason: "FailedGetPodsMetric", message: "x".to_owned(), summary: "y: x".to_owned() })
}

fn to(replicas: i32, reason: &str) -> Option<Resize> {
    Some(Resize { to: replicas, reason: reason.to_owned() })
}

#[test]
fn min_and_max_replicas_take_precedence_over_metrics() {
    let nothing = || Ok(Vec::new());
    assert_eq!(settle(11, nothing()).0, to(10, "Current number of replicas above Spec.MaxReplicas"));
    assert_eq!(settle(1, nothing()).0, to(2, "Current number of replicas below Spec.MinReplicas"));
    let (resize, events, notes, status) = settle(0, nothing());
    assert_eq!((resize, events.as_str(), notes), (None, "ScalingActive=False:ScalingDisabled", vec![]));
    assert_eq!((&status["currentReplicas"], &status["desiredReplicas"]), (&json!(0), &json!(0)));
}

#[test]
fn metric_with_highest_replica_count_wins() {
    let (resize, events, notes, _) = settle(4, Ok(vec![offer(3, "a"), offer(6, "b"), offer(5, "c")]));
    assert_eq!(resize, to(6, "b above target"));
    let want =
        "ScalingActive=True:ValidMetricFound AbleToScale=True:ReadyForNewScale ScalingLimited=False:DesiredWithinRange";
    assert_eq!((events.as_str(), notes), (want, vec![]));
    assert_eq!(settle(4, Ok(vec![offer(3, "a")])).0, to(3, "All metrics below target"));
    let (resize, _, _, status) = settle(4, Ok(vec![offer(4, "a")]));
    assert_eq!((resize, &status["desiredReplicas"]), (None, &json!(4)));
}

#[test]
fn unavailable_metric_allows_only_scale_up() {
    let (resize, events, notes, status) = settle(4, Ok(vec![refusal(), offer(6, "b")]));
    assert_eq!((resize, notes), (to(6, "b above target"), vec!["FailedGetPodsMetric"]));
    assert!(events.starts_with("ScalingActive=True:ValidMetricFound"), "{events}");
    assert_eq!(status["currentMetrics"], json!([{"type": ""}, {"type": "Pods"}]), "each at the place of its metric");
    for evaluated in [vec![refusal(), offer(3, "b")], vec![refusal(), refusal()]] {
        let (resize, events, notes, status) = settle(4, Ok(evaluated));
        assert_eq!((resize, events.as_str()), (None, "ScalingActive=False:FailedGetPodsMetric"));
        assert_eq!(notes.last(), Some(&"FailedComputeMetricsReplicas"));
        assert_eq!((&status["currentReplicas"], &status["desiredReplicas"]), (&json!(4), &json!(7)));
    }
}

#[test]
fn condition_keeps_transition_time_until_status_changes() {
    let autoscaler = HorizontalPodAutoscaler::default();
    let mut report = Report::new(&autoscaler, Timestamp::UNIX_EPOCH);
    report.condition(ABLE, true, "A", "a");
    report.now = Timestamp::from_second(5).expect("time");
    report.condition(ABLE, true, "B", "b");
    let condition = |report: &Report| report.status.conditions.clone().expect("conditions").remove(0);
    assert_eq!(condition(&report).last_transition_time, Some(Time(Timestamp::UNIX_EPOCH)));
    report.condition(ABLE, false, "B", "b");
    assert_eq!(condition(&report).last_transition_time, Some(Time(report.now)));
}

#[test]
fn target_scales_from_zero_only_if_autoscaler_scaled_it_to_zero() {
    let spec = json!({"minReplicas": 0, "maxReplicas": 5, "scaleTargetRef": {"kind": "Deployment", "name": "web"}});
    let autoscaler: HorizontalPodAutoscaler =
        serde_json::from_value(json!({"metadata": {"generation": 3}, "spec": spec})).expect("autoscaler");
    let (mut report, now) = (Report::new(&autoscaler, Timestamp::UNIX_EPOCH), clock::now());
    let from_zero = |report: &mut Report| {
        plan(&autoscaler.spec, 0, Ok(vec![offer(2, "queue")]), &mut History::new(0, now), now, report)
    };
    assert_eq!(from_zero(&mut report), None, "paused by a user");
    report.scaled(&Resize { to: 0, reason: String::new() });
    let resize = from_zero(&mut report);
    assert_eq!(resize, to(2, "queue above target"));
    report.scaled(&resize.expect("checked"));
    assert_eq!(from_zero(&mut report), None, "paused again");
    assert_eq!(report.status.observed_generation, Some(3));
}

#[test]
fn scale_to_zero_with_a_lost_response_does_not_disable_scaling() {
    let mut autoscaler = HorizontalPodAutoscaler::default();
    autoscaler.spec.min_replicas = Some(0);
    let mut report = Report::new(&autoscaler, Timestamp::UNIX_EPOCH);
    report.not_scaled(&Resize { to: 0, reason: String::new() }, "timed out");
    assert_eq!(report.course(&autoscaler.spec, 0), Course::Metrics);
}
