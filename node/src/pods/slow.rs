//! Reports volume operations that hang.

use std::pin::pin;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_client::object::reference;

use super::Context;
use crate::limits;

/// Awaits `work`, and gives the pod a warning Event if that takes longer than [`limits::DRIVER_SLOW`].
///
/// There is no timeout: a system call cannot be cancelled, so each retry would take another thread.
pub(super) async fn warn_if_slow<F: Future>(
    context: &Context,
    pod: &Pod,
    reason: &str,
    message: String,
    work: F,
) -> F::Output {
    let mut work = pin!(work);
    let mut delay = limits::DRIVER_SLOW;
    loop {
        if let Ok(result) = clock::timeout(delay, &mut work).await {
            return result;
        }
        context.recorder.warning(reference(pod), reason, message.clone());
        // Repeated, because Events expire.
        delay = limits::BACKOFF_MAX;
    }
}
