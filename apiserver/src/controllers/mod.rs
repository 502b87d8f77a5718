//! The controllers that run inside the API server. Only the leader runs them, and its term fences their writes (I9).
//!
//! The controllers of kube-controller-manager are in the crate `pintle-controllers`.

mod apiservice_availability;
mod apiservice_registration;
pub(crate) mod bootstrap;
pub(crate) mod crd;
pub(crate) mod node_lease;
pub(crate) mod policy_status;
pub(crate) mod unreadable;

use std::sync::Arc;

use pintle_base::current::Current;
use pintle_base::liveness::LivenessClock;
use pintle_base::task::{Group, supervise};

use crate::context::Ctx;

/// The name under which a panic of these controllers is reported.
const COMPONENT: &str = "apiserver-controllers";

/// Starts the node streams' tasks, and the controllers, which act while this server leads. `ca_pem` is the CA bundle to
/// publish.
pub(crate) fn start(ctx: &Arc<Ctx>, ca_pem: Current<String>, liveness: LivenessClock, group: &Group) {
    ctx.hooks().streams.start(group);
    group.spawn_until_stopped("bootstrap", lead(Arc::clone(ctx), ca_pem, liveness));
}

async fn lead(ctx: Arc<Ctx>, ca_pem: Current<String>, liveness: LivenessClock) {
    let mut leadership = ctx.store.leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if now.leading {
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = supervise(COMPONENT, "bootstrap", || bootstrap::run(&ctx, &ca_pem, now.term)) => (),
                () = supervise(COMPONENT, "node-leases", || node_lease::run(&ctx, &liveness, now.term)) => (),
                () = supervise(COMPONENT, "crds", || crd::run(&ctx, now.term)) => (),
                () = supervise(COMPONENT, "policy-status", || policy_status::run(&ctx, now.term)) => (),
                () = supervise(COMPONENT, "unreadable-objects", || unreadable::run(&ctx)) => (),
                () = supervise(COMPONENT, "apiservices", || run_apiservices(&ctx, now.term)) => (),
            }
        } else if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Runs the two APIService controllers until dropped.
pub(crate) async fn run_apiservices(ctx: &Ctx, term: u64) {
    futures::join!(apiservice_registration::run(ctx, term), apiservice_availability::run(ctx, term));
}
