//! Puts all events of a run into one order, and passes them to the history on disk, the checker and the summary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};

use crate::check::{Checker, Verdict};
use crate::evaluation::REQUESTS;
use crate::findings::Findings;
use crate::history::{Event, Note, Outcome, Record, Request, Writer};
use crate::port::Port;
use crate::run::Ran;
use crate::summary::Summary;

/// Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    began: Instant,
    next: Arc<AtomicU64>,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    writer: Writer,
    checker: Checker,
    summary: Summary,
    /// The first error of the disk. A run without its history proves nothing.
    failed: Option<anyhow::Error>,
    /// Number of violations that were already reported.
    reported: usize,
}

impl Recorder {
    pub fn new(writer: Writer) -> Self {
        let checker = Checker::of(writer.opening());
        let inner = Inner { writer, checker, summary: Summary::default(), failed: None, reported: 0 };
        Self { began: clock::now(), next: Arc::new(AtomicU64::new(1)), inner: Arc::new(Mutex::new(inner)) }
    }

    /// The number of the next request.
    pub fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Microseconds since the run began.
    pub fn now(&self) -> u64 {
        micros(self.began.elapsed())
    }

    pub fn record(&self, event: Event) {
        let mut inner = self.inner.lock();
        // Under the lock: the order of the lines is that of the times.
        let record = Record { at: self.now(), event };
        if let Err(error) = inner.writer.append(&record) {
            inner.failed.get_or_insert(error);
        }
        inner.checker.take(&record);
        inner.summary.take(&record);
    }

    pub(crate) fn note(&self, note: Note) {
        let mut inner = self.inner.lock();
        if let Err(error) = inner.writer.note(self.now(), note) {
            inner.failed.get_or_insert(error);
        }
    }

    /// Records that a check has no result, so that the run cannot pass.
    pub(crate) fn record_inconclusive(&self, reason: String) {
        self.inner.lock().summary.inconclusive.push(reason);
    }

    /// Sends request number `op`, and records its invocation and its outcome.
    pub async fn send(
        &self,
        op: u64,
        client: &impl Port,
        member: usize,
        request: &Request,
        limit: Duration,
    ) -> Outcome {
        self.record(Event::Begin { op, member, request: request.clone() });
        let outcome = client.ask(request, limit).await;
        self.record(Event::End { op, outcome: outcome.clone() });
        outcome
    }

    /// Internal. Whether enough requests have succeeded for a verdict.
    #[doc(hidden)]
    pub fn has_enough_responses(&self) -> bool {
        self.inner.lock().checker.checked().succeeded() >= REQUESTS
    }

    /// The time around a fault in which no write was acknowledged.
    pub fn gap_of(&self, fault: u32) -> Duration {
        Duration::from_micros(self.inner.lock().summary.gap_of(fault))
    }

    /// The violations since the last call that are the first of their rule.
    ///
    /// # Errors
    /// If the history could not be written.
    pub fn new_violations(&self) -> Result<Vec<String>> {
        let mut inner = self.inner.lock();
        if let Some(error) = inner.failed.take() {
            return Err(error);
        }
        inner.writer.flush()?;
        let all = inner.checker.violations();
        let is_first = |at: &usize| all[..*at].iter().all(|earlier| earlier.rule != all[*at].rule);
        let new = (inner.reported..all.len()).filter(is_first);
        let new = new.map(|at| format!("{}: {}", all[at].rule.name(), all[at].text)).collect();
        inner.reported = all.len();
        Ok(new)
    }

    /// Internal. Ends the history of a run that has completed, with what the run found.
    #[doc(hidden)]
    pub fn finish_with(self, mut findings: Findings) -> Result<Ran> {
        findings.inconclusive.append(&mut self.inner.lock().summary.inconclusive);
        self.note(Note::Findings(findings.clone()));
        let opening = self.inner.lock().writer.opening().clone();

        let (verdict, mut summary) = self.finish()?;
        summary.inconclusive = findings.inconclusive;
        summary.checked_workloads = findings.checked_workloads;
        Ok(Ran { opening, verdict, summary, unhealed: findings.violations })
    }

    /// Ends the history.
    ///
    /// # Errors
    /// If it could not be written, or something still records.
    pub fn finish(self) -> Result<(Verdict, Summary)> {
        let inner = Arc::into_inner(self.inner).context("something still records")?.into_inner();
        let Inner { mut writer, checker, mut summary, failed, .. } = inner;
        if let Some(error) = failed {
            return Err(error);
        }
        writer.flush()?;
        summary.finish();
        Ok((checker.finish(), summary))
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
