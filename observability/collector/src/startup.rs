//! Delays collection while the server starts. Opening a large cluster's metrics, scraping it and reading its Events
//! would take much of the CPU that fills the caches and admits the nodes.

use std::pin::pin;

use pintle_base::clock;

use crate::{Cluster, Context, limits};

/// Runs `task` once the server has started. All tasks share one wait.
pub(crate) async fn after_startup<F: Future<Output = ()>>(context: Context, task: fn(Context) -> F) {
    context.0.started.get_or_init(|| wait_for_server(&context.1)).await;
    task(context).await;
}

async fn wait_for_server(Cluster { server, reflectors, .. }: &Cluster) {
    // Without a quorum there is nothing to wait for.
    if !clock::timeout(limits::LEADER_TIMEOUT, server.reaches_leader()).await.unwrap_or(false) {
        return;
    }
    let began = clock::now();
    let mut started = pin!(clock::timeout(limits::STARTUP_DELAY, async {
        reflectors.ready().await;
        while server.is_overloaded() {
            clock::sleep(limits::DISCOVERY_INTERVAL).await;
        }
    }));
    if clock::timeout(limits::STARTUP_NOTICE, started.as_mut()).await.is_ok() {
        return;
    }
    tracing::info!(timeout = ?limits::STARTUP_DELAY, "metrics, rules, Events and container logs wait for the server to start");
    match started.await {
        Ok(()) => tracing::info!(waited = ?began.elapsed(), "collecting metrics and container logs"),
        Err(_) => {
            tracing::warn!("the server is still starting or overloaded; collecting metrics and container logs anyway")
        }
    }
}
