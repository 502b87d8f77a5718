//! An agent process, which drives its [`Holder`] as the tasks in `node/src/fencing` do.

use std::collections::BTreeSet;
use std::time::Duration;

use pintle_rules::fencing::{Holder, Intent, Ledger, RENEW_INTERVAL, WATCHDOG_TIMEOUT};

use super::cluster::{Pods, Request, Response, Stored};
use super::{Bug, HISTORY, Report, count_down, one_in, seconds, up_to};

/// What an agent sees of its machine, and what outlives it.
#[derive(Default)]
pub(super) struct Host {
    pub clock: Duration,
    /// The time until the reset, while the watchdog runs.
    pub watchdog: Option<Duration>,
    pub running: BTreeSet<String>,
    pub ledger: Option<Ledger>,
    pub checkpoint: Pods,
    /// On a tmpfs.
    pub renewed: Option<Duration>,
    /// On a tmpfs. Overrides an armed ledger.
    pub is_disarmed: bool,
    pub link: Link,
    pub faults: Faults,
    pub bug: Option<Bug>,
}

#[derive(Default)]
pub(super) struct Link {
    pub blocks_requests: bool,
    pub blocks_responses: bool,
    pub requests: Vec<(u64, Request)>,
    pub last_id: u64,
    /// The response to the last request, and the time until it arrives.
    pub response: Option<(Duration, Response)>,
}

/// Faults that last for a whole partition.
#[derive(Default)]
pub(super) struct Faults {
    /// As with a mounted block device, or a process in uninterruptible sleep.
    pub cannot_stop_pods: bool,
    /// Responses and disk writes take seconds.
    pub is_slow: bool,
    /// The agent dies at the worst moment: just before the watchdog would fire.
    pub crashes_before_reset: bool,
}

impl Faults {
    pub fn random() -> Self {
        Self { cannot_stop_pods: one_in(2), is_slow: one_in(3), crashes_before_reset: one_in(2) }
    }
}

#[derive(Default)]
pub(super) struct Agent {
    pub cache: Pods,
    pub has_watchdog: bool,
    pub exit_by: Option<Duration>,
    holder: Holder,
    stored: Option<Stored>,
    /// The request in flight, and when it was sent.
    pending: Option<(Step, Duration)>,
    due: Duration,
    /// The ledger that is being written, and the time until it is synced.
    saving: Option<(Option<Ledger>, Duration)>,
}

enum Step {
    Read,
    List(Stored),
    Swap(Intent),
}

impl Agent {
    pub fn start(host: &mut Host) -> Self {
        match host.bug {
            Some(Bug::ForgetLedger) if host.renewed.is_none() => host.ledger = None,
            Some(Bug::FeedAtEveryStart) => host.watchdog = Some(WATCHDOG_TIMEOUT),
            _ => (),
        }
        let mut ledger = host.ledger.clone();
        if let Some(ledger) = &mut ledger {
            ledger.is_armed &= !host.is_disarmed;
        }
        let holder = Holder::resume(ledger, host.renewed);
        Self { holder, cache: host.checkpoint.clone(), ..Self::default() }
    }

    pub fn may_exit(&self, host: &Host) -> bool {
        let is_safe = host.is_disarmed || self.holder.is_stopped();
        self.exit_by.is_some_and(|limit| host.clock >= limit || (is_safe && host.watchdog.is_none()))
    }

    pub fn tick(&mut self, host: &mut Host, report: &mut Report) {
        self.feed(host);
        self.run_pods(host, report);
        self.save(host);
        self.receive(host);
        if self.pending.is_none() {
            self.renew(host);
        }
        host.renewed = self.holder.renewed();
        host.is_disarmed = !self.holder.is_armed();
    }

    fn feed(&mut self, host: &mut Host) {
        if self.holder.may_feed(host.clock) {
            self.has_watchdog = self.holder.needs_watchdog() && !(self.exit_by.is_some() && self.holder.is_stopped());
            host.watchdog = self.has_watchdog.then_some(WATCHDOG_TIMEOUT);
            self.holder.set_watchdog(host.watchdog);
        }
    }

    /// Never stops a pod for its deletion, so that only fencing can prevent a violation.
    fn run_pods(&mut self, host: &mut Host, report: &mut Report) {
        if let Some(epoch) = self.holder.must_stop(host.clock) {
            let protected = host.running.iter().filter(|uid| self.holder.protects(uid)).count();
            self.holder.stopped(epoch, protected == 0 || host.bug == Some(Bug::FeedWithoutProof));
            if !host.faults.cannot_stop_pods {
                host.running.retain(|uid| !self.holder.protects(uid));
                report.kills += protected as u64;
            }
        }

        for (uid, pod) in &self.cache {
            if !host.running.contains(uid) && self.holder.may_start(uid, pod.version, host.clock) {
                host.running.insert(uid.clone());
            }
        }
    }

    fn save(&mut self, host: &mut Host) {
        let Some((ledger, left)) = &mut self.saving else {
            let wanted = self.holder.begin_save();
            if wanted != host.ledger {
                self.saving = Some((wanted, up_to(if host.faults.is_slow { 10 } else { 1 })));
            }
            return;
        };

        // The file may change some time before the agent learns of it.
        let is_synced = !count_down(left);
        if is_synced || one_in(5) {
            host.ledger.clone_from(ledger);
        }
        if is_synced {
            self.holder.saved(host.ledger.clone());
            self.saving = None;
        }
    }

    fn receive(&mut self, host: &mut Host) {
        let Some((_, response)) = host.link.response.take_if(|(delay, _)| !count_down(delay)) else {
            self.pending.take_if(|(_, sent)| host.clock >= *sent + seconds(5));
            return;
        };
        let Some((step, sent)) = self.pending.take() else { return };

        match (step, response) {
            (Step::Read, Response::Record(stored)) if self.holder.needs_pods(&stored.record) => {
                self.send(host, Step::List(stored), Request::List);
            }
            (Step::Read, Response::Record(stored)) => {
                self.holder.observe(&stored.record, None);
                self.stored = Some(stored);
            }
            (Step::List(stored), Response::Pods(mut pods)) => {
                if host.bug == Some(Bug::TrustCachedPods) {
                    pods.uids.extend(self.cache.keys().cloned());
                }
                self.holder.observe(&stored.record, Some(pods));
                self.stored = Some(stored);
            }
            (Step::Swap(intent), Response::Record(stored)) => {
                let from = if host.bug == Some(Bug::CountFromResponse) { host.clock } else { sent };
                self.holder.committed(&stored.record, &intent, from);
                self.stored = Some(stored);
                self.due = sent + RENEW_INTERVAL;
            }
            _ => (),
        }
    }

    fn renew(&mut self, host: &mut Host) {
        let Some(stored) = &self.stored else { return self.send(host, Step::Read, Request::Read) };
        let intent = match self.exit_by {
            Some(_) => Intent::Disarm { reason: String::new() },
            None if host.clock < self.due => return,
            None => {
                let exempt = self.cache.iter().filter(|(_, pod)| pod.is_exempt);
                let exempt = exempt.map(|(uid, pod)| (uid.clone(), pod.version)).collect();
                Intent::Arm { history: HISTORY.to_owned(), exempt }
            }
        };

        if let Some(record) = self.holder.propose(&stored.record, &intent, host.clock) {
            let request = Request::Swap(Stored { version: stored.version, record });
            self.send(host, Step::Swap(intent), request);
        }
    }

    fn send(&mut self, host: &mut Host, step: Step, request: Request) {
        self.stored = None;
        self.pending = Some((step, host.clock));
        host.link.last_id += 1;
        host.link.response = None;
        host.link.requests.push((host.link.last_id, request));
    }
}
