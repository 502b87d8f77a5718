//! Reports a Gateway API that cannot be read. Gateways then keep their last configuration, and a new leader orders no
//! certificates. The server's check of the shared informers does not cover these kinds.

use std::pin::pin;

use pintle_base::clock;
use pintle_base::task::Outage;
use pintle_client::SharedReflector;
use pintle_client::reflector::Reflected;

use crate::limits;

/// Internal. The component of these outages. Readiness and leadership do not depend on it: the usual cause, a broken
/// conversion webhook, affects every server.
#[doc(hidden)]
pub const COMPONENT: &str = "gateways";

/// Compares `view` with the API periodically. Does not return.
pub(super) async fn check<K: Reflected>(view: &SharedReflector<K>, client: &kube::Client) {
    let cause = format!("{} objects cannot be listed or watched; Gateways and ACME orders wait", K::kind(&()));
    report_if_overdue(&cause, view.ready()).await;
    loop {
        clock::sleep(limits::GATEWAY_READ_OVERDUE).await;
        report_if_overdue(&cause, view.catch_up(client.clone())).await;
    }
}

/// Awaits `read`, with an outage while it is overdue.
pub(super) async fn report_if_overdue<F: Future>(cause: &str, read: F) -> F::Output {
    let mut read = pin!(read);
    if let Ok(output) = clock::timeout(limits::GATEWAY_READ_OVERDUE, &mut read).await {
        return output;
    }

    tracing::error!(cause, "cannot read the Gateway API; `kubectl get -A` of its kinds shows the error");
    let _outage = Outage::begin(COMPONENT, cause.to_owned());
    read.await
}
