//! Whether the leader's controllers and scheduler act. If they do not, objects wait for no reason of their own.

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Inquiry, Refusal, items, joined, quoted};

/// Internal. Responds with the leader's failing components in the list `failing`.
pub const LEADER_HEALTH_PATH: &str = "/pintle/v1/leader-health";

/// Returns the leader's failure, if it reports one.
pub(crate) async fn failure(inquiry: &Inquiry<'_>) -> Result<Option<Finding>, Refusal> {
    let report = match inquiry.read(LEADER_HEALTH_PATH).await {
        Ok(report) => report,
        // Older releases and other distributions lack the path.
        Err(refusal) if matches!(refusal.code, 403 | 404) => return Ok(None),
        Err(refusal) => return Err(refusal),
    };
    let failing = items(&report, "/failing");
    if failing.is_empty() {
        return Ok(None);
    }

    let sentence = format!("Parts of the cluster's leader do not work: {}.", quoted(&joined(failing)));
    let next = "As an administrator, run `pintle status` and `pintle alerts`, and read the leader's log.";
    Ok(Some(Finding::broken(Cause::Unknown, sentence, next)))
}

/// Adds the leader's failure to `finding`. It becomes the cause only if the object has none of its own.
pub(crate) async fn consider(inquiry: &mut Inquiry<'_>, finding: Finding) -> Finding {
    let is_unexplained = finding.cause == Cause::InProgress
        || (finding.verdict == Verdict::Broken && matches!(finding.cause, Cause::Unknown | Cause::NoScheduler));
    let failure = failure(inquiry).await;
    match failure {
        Ok(Some(failure)) if is_unexplained => {
            return Finding { sentence: format!("{} {}", finding.sentence, failure.sentence), ..failure };
        }
        Ok(Some(failure)) => inquiry.skip(format!("whether its status is current. {}", failure.sentence)),
        Err(refusal) if is_unexplained => inquiry.skip(format!("the controllers and the scheduler: {refusal}")),
        Ok(None) | Err(_) => (),
    }
    finding
}
