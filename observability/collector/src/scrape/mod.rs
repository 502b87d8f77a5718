//! Scrapes the metrics of each node and server, and those of the cluster's objects, once per interval.

pub(crate) mod nodes;
mod objects;
mod schedule;
mod shared;
mod target;
#[cfg(test)]
mod tests;

use pintle_base::clock;

use crate::storage::FailureLog;
use crate::{Context, Target, targets};
pub(crate) use schedule::{last_scrape, next_scrape, scrape_timeout};
pub(crate) use shared::SharedScrapes;

pub(crate) async fn run(context: Context) {
    let servers = targets::each(|| context.1.servers(), |server| of_server(context.clone(), server));
    tokio::join!(servers, nodes::run(&context), objects::run(&context));
}

async fn of_server((records, cluster): Context, server: Target) {
    let (name, interval, mut failures) = (server.to_string(), records.options.interval, FailureLog::default());
    loop {
        let at = next_scrape(&name, interval).await;
        if !cluster.has(&server) {
            failures.record(&name, target::end(&records, at, vec![server]).await);
            return;
        }
        if records.storage.has_free_space() {
            let scraped = target::scrape(&cluster, &server, clock::now() + scrape_timeout(interval)).await;
            failures.record(&name, target::store(&records, at, vec![(server.clone(), scraped)]).await);
        }
    }
}
