//! Samples the metrics of the cluster's objects.

use std::io;
use std::sync::Arc;

use pintle_api::status::Status;
use pintle_metrics::series::Millis;
use tokio::sync::mpsc;

use super::schedule::next_scrape;
use super::target::check_refused;
use crate::link::Payload;
use crate::names::STATE_JOB;
use crate::protocol::{Call, Kind};
use crate::sample_batch::SampleBatch;
use crate::state::Objects;
use crate::storage::{FailureLog, in_background};
use crate::{Context, Records, limits};

/// Samples the cluster's objects and this server's alerts once per interval, and then syncs the database.
pub(super) async fn run((records, cluster): &Context) {
    let (objects, mut failures) = (Arc::new(Objects::new(&cluster.reflectors)), FailureLog::default());
    loop {
        let at = next_scrape(STATE_JOB, records.options.interval).await;
        let mut stored = Ok(());
        if objects.are_ready() && records.storage.has_free_space() {
            stored = store_objects(records, Arc::clone(&objects), at).await;
        }
        failures.record("metrics", records.link.get::<()>(Call::Maintain(Kind::Metrics)).await.and(stored));
    }
}

/// Sends the samples in chunks, because those of a large cluster have a hundred megabytes.
async fn store_objects(records: &Records, objects: Arc<Objects>, at: Millis) -> Result<(), Status> {
    let ((sender, chunks), alerts) = (mpsc::channel(1), records.alerts.lock().clone());
    let produce = in_background("object-metrics", limits::PROCESS_NICENESS, move || {
        let (mut batch, mut outcome) = (SampleBatch::default(), Ok(()));
        let send = |frame| sender.blocking_send(frame).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
        let mut add = |name: &str, labels: &[(&str, &str)], value: f64| {
            batch.push(name, labels, value);
            if batch.text_bytes() >= limits::SAMPLES_CHUNK_BYTES {
                outcome = send(batch.take());
            }
        };
        add("up", &[], 1.0);
        objects.each(&mut add);
        alerts.each(&mut add);
        outcome.and_then(|()| send(batch.take()))
    });
    let store = records.link.write(Call::ScrapeObjects { at }, Payload::Stream(chunks), &|_| None);
    let (produced, stored) = tokio::join!(produce, store);
    check_refused(STATE_JOB, stored?)?;
    produced.flatten().map_err(|error| Status::internal(error.to_string()))
}
