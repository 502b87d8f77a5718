//! Whether the leader's controllers and scheduler act. If they do not, objects wait for no reason of their own.

use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Inquiry, Refusal, items, joined, quoted};
use crate::kind::Kind;

/// Internal. Responds with the leader's failing components in the list `failing`, those that are turned off in
/// `disabled`, and the reasons why it cannot read the Gateway API in `gateways`.
pub const LEADER_HEALTH_PATH: &str = "/pintle/v1/leader-health";

/// Returns the leader's failure, if it reports one. Records what is turned off as not checked.
pub(crate) async fn failure(inquiry: &mut Inquiry<'_>) -> Result<Option<Finding>, Refusal> {
    let report = read_report(inquiry).await?;
    if let Some(disabled) = disabled_in(&report) {
        inquiry.skip(format!("whether objects need something that the servers' configuration turns off: {disabled}"));
    }
    Ok(failure_in(&report, None))
}

async fn read_report(inquiry: &Inquiry<'_>) -> Result<Value, Refusal> {
    match inquiry.read(LEADER_HEALTH_PATH).await {
        // Older releases and other distributions lack the path.
        Err(refusal) if matches!(refusal.code, 403 | 404) => Ok(Value::Null),
        other => other,
    }
}

fn disabled_in(report: &Value) -> Option<String> {
    let disabled = items(report, "/disabled");
    (!disabled.is_empty()).then(|| quoted(&joined(disabled)))
}

/// Returns the failure that can affect objects of `kind`, or of any kind if that is `None`.
fn failure_in(report: &Value, kind: Option<Kind>) -> Option<Finding> {
    let mut failing = items(report, "/failing").to_vec();
    // The certificates of Ingresses wait for the Gateway API too.
    if matches!(kind, None | Some(Kind::Gateway | Kind::HttpRoute | Kind::GrpcRoute | Kind::Ingress)) {
        failing.extend_from_slice(items(report, "/gateways"));
    }
    if failing.is_empty() {
        return None;
    }

    let sentence = format!("Parts of the cluster's leader do not work: {}.", quoted(&joined(&failing)));
    let next = "As an administrator, run `pintle status` and `pintle alerts`, and read the leader's log.";
    Some(Finding::broken(Cause::Unknown, sentence, next))
}

/// Adds the leader's failure to `finding`. It becomes the cause only if the object has none of its own.
pub(crate) async fn consider(inquiry: &mut Inquiry<'_>, kind: Kind, mut finding: Finding) -> Finding {
    let is_unexplained = finding.cause == Cause::InProgress
        || (finding.verdict == Verdict::Broken && matches!(finding.cause, Cause::Unknown | Cause::NoScheduler));
    let report = read_report(inquiry).await;
    // The verdict stays, because a replacement may do their work.
    if let Some(disabled) = report.as_ref().ok().and_then(disabled_in) {
        let hint = if is_unexplained {
            "If nothing changes, it may need something that the servers' configuration turns off"
        } else {
            "Its status may be outdated if it needs something that the servers' configuration turns off"
        };
        finding.next = format!("{} {hint}: {disabled}.", finding.next).trim_start().to_owned();
    }

    match report.map(|report| failure_in(&report, Some(kind))) {
        Ok(Some(failure)) if is_unexplained => {
            return Finding { sentence: format!("{} {}", finding.sentence, failure.sentence), ..failure };
        }
        Ok(Some(failure)) => inquiry.skip(format!("whether its status is current. {}", failure.sentence)),
        Err(refusal) if is_unexplained => inquiry.skip(format!("the controllers and the scheduler: {refusal}")),
        Ok(None) | Err(_) => (),
    }
    finding
}
