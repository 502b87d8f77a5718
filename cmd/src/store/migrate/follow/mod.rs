//! `pintle store migrate --follow` and `--switch-over`: moves a running etcd with its revisions, lease ids and users
//! (docs/internals/adr/0048).
//!
//! A run claims the target, [`load`]s a snapshot unless the target can continue, and then copies the source's
//! [`events`] and [`metadata`]. To end that, it has [`verify`] compare both sides, and [`switch`] open the target with
//! its leases on [`hold`]. The progress is in the target, so every run can continue another.

mod events;
mod hold;
mod load;
mod metadata;
pub(super) mod monitor;
mod session;
mod switch;
mod verify;

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use pintle_base::backoff::Backoff;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_etcdctl::settings::Settings;
use pintle_etcdctl::{Done, Failure, print};
use pintle_proto::store_v1::import_record::Phase;
use pintle_proto::store_v1::import_step::Step;
use tokio_util::sync::CancellationToken;

use self::session::{Error, Session};
use self::verify::Comparison;

/// The interval of progress reports, and of the polls for what a watch does not show.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// An unreachable store is retried for this many command timeouts: a minute by default.
const RETRY_TIMEOUTS: u32 = 12;
/// Each comparison hashes all data of the source, so a run does not start over for ever.
const MOST_COMPARISONS: u32 = 5;

const SUPERSEDED: &str = "another `pintle store migrate` has taken over";

struct Run {
    source: Settings,
    target: Settings,
    switches_over: bool,
    id: u64,
    /// A retry must not take the migration back from a later run.
    has_claimed: Cell<bool>,
    needs_load: Cell<bool>,
    /// Whether this run has loaded a snapshot, and has not caught up since.
    is_behind_its_load: Cell<bool>,
    comparisons: Cell<u32>,
    last_success: Cell<clock::Instant>,
    interrupted: CancellationToken,
}

pub(super) async fn run(source: Settings, mut target: Settings, switches_over: bool) -> Done {
    // The target gets the source's users.
    target.user = target.user.or_else(|| source.user.clone());
    let signals = Group::new("migration");
    pintle_common::signals::stop_on_signal(&signals).map_err(|error| Failure::error(format!("{error:#}")))?;
    let run = Run {
        source,
        target,
        switches_over,
        id: rng::u64(),
        has_claimed: Cell::new(false),
        needs_load: Cell::new(false),
        is_behind_its_load: Cell::new(false),
        comparisons: Cell::new(0),
        last_success: Cell::new(clock::now()),
        interrupted: signals.token(),
    };
    let mut backoff = Backoff::new(Duration::from_millis(100), POLL_INTERVAL);
    loop {
        let retry_timeout = run.source.command_timeout * RETRY_TIMEOUTS;
        match run.attempt().await {
            Ok(summary) => return print::out(format!("{summary}\n")),
            Err(Error::NeedsLoad(why)) if run.is_behind_its_load.get() => {
                return Err(Failure::error(format!(
                    "{why}, right after a snapshot was loaded; let the source keep more history, and run this again"
                )));
            }
            Err(Error::NeedsLoad(why)) => {
                eprintln!("warning: {why}; loading a new snapshot, during which the target serves nothing");
                run.needs_load.set(true);
            }
            Err(Error::Transient(why)) if run.last_success.get().elapsed() < retry_timeout => {
                eprintln!("warning: {why}; retrying");
                clock::sleep(backoff.next_delay()).await;
            }
            Err(Error::Transient(why)) => {
                return Err(Failure::bad_connection(format!("{why}; the same command continues the migration")));
            }
            Err(Error::Fatal(why)) => return Err(Failure::error(why)),
        }
    }
}

impl Run {
    /// Returns the summary for the user.
    async fn attempt(&self) -> Result<String, Error> {
        let session = self.unless_interrupted(Session::connect(&self.source, &self.target, self.id)).await?;
        let record = session.target_status().await?.record.unwrap_or_default();
        if record.phase() == Phase::Finished {
            return switch::review(&session, &record).await;
        }
        self.unless_interrupted(self.begin(&session)).await?;
        if !self.switches_over {
            let Err(error) = self.unless_interrupted(events::during(&session, self.poll(&session))).await;
            return match !self.interrupted.is_cancelled() && session.is_superseded().await.unwrap_or(false) {
                true => Ok(format!("Stopped following: {SUPERSEDED}.")),
                false => Err(error),
            };
        }
        let may_be_frozen = Cell::new(false);
        let verify = self.verify(&session, &may_be_frozen);
        let verified = self.unless_interrupted(events::during(&session, verify)).await;
        match verified {
            Ok(verified) => switch::open_target(&session, verified).await,
            Err(error) if may_be_frozen.get() => Err(switch::abort(&session, &error).await),
            Err(error) => Err(error),
        }
    }

    /// Compares both sides, and freezes the source for its last changes. Revisions must be copied meanwhile.
    async fn verify(&self, session: &Session, may_be_frozen: &Cell<bool>) -> Result<switch::Verified, Error> {
        self.catch_up(session, None).await?;
        switch::check_source(session).await?;
        if self.comparisons.replace(self.comparisons.get() + 1) >= MOST_COMPARISONS {
            return Err(Error::Fatal(format!(
                "the comparison was interrupted {MOST_COMPARISONS} times; the same command continues the migration"
            )));
        }

        let comparison = Comparison::after(session.revision());
        let work = async {
            let common = comparison.compare_hashes(session).await?;
            self.catch_up(session, Some(&comparison)).await?;
            // Again, because the hashes can take minutes.
            switch::check_source(session).await?;
            session.confirm_claim().await?;
            may_be_frozen.set(true);
            switch::freeze_and_verify(session, &comparison, common).await
        };
        let verified = comparison.during(session, work).await;
        // The time of the hashes does not count as time in which a store was unreachable.
        self.last_success.set(clock::now());
        verified
    }

    async fn unless_interrupted<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let interrupted = || Error::Fatal("interrupted; the same command continues the migration".to_owned());
        self.interrupted.run_until_cancelled(work).await.ok_or_else(interrupted)?
    }

    /// Claims the target, and brings it to a revision from which the source's watch continues.
    async fn begin(&self, session: &Session) -> Result<(), Error> {
        let source = session.source_header().await?;
        if source.cluster_id == session.target_id && session.is_same_cluster().await? {
            return Err(Error::Fatal("source and target are the same cluster".to_owned()));
        }
        // Before the claim, so that a source that cannot be followed leaves the target unused.
        metadata::source_auth(session).await?;
        let status = match self.has_claimed.get() {
            true => session.target_status().await?,
            false => session.apply(Step::Claim(source.cluster_id)).await?,
        };
        self.has_claimed.set(true);
        switch::disarm_earlier_runs(session).await?;
        if self.needs_load.get() || status.record.unwrap_or_default().phase() == Phase::Loading {
            load::load(session).await?;
            self.needs_load.set(false);
            self.is_behind_its_load.set(true);
            self.last_success.set(clock::now());
            return Ok(());
        }
        // Read after the target's status: until the claim, an earlier run copies revisions that `source` predates.
        let revision = session.source_header().await?.revision;
        if revision < status.revision {
            return Err(Error::Fatal(format!(
                "the source is at revision {revision}, before the target's {}: it was restored; migrate to an empty target",
                status.revision
            )));
        }
        Ok(())
    }

    /// Copies the metadata, and reports the lag, forever.
    async fn poll(&self, session: &Session) -> Result<Infallible, Error> {
        let (mut reported, mut earlier) = (None, i64::MAX);
        loop {
            if session.is_superseded().await? {
                return Err(Error::Fatal(SUPERSEDED.to_owned()));
            }
            metadata::copy(session, session.revision()).await?;
            let (source, target) = (session.source_header().await?.revision, session.revision());
            self.last_success.set(clock::now());
            // Under load the target never equals the source, so reaching the previous poll's revision counts too.
            if target >= earlier.min(source) {
                self.is_behind_its_load.set(false);
            }
            earlier = source;
            if reported.replace((source, target)) != Some((source, target)) {
                eprintln!("following: revision {target}, lag {} revisions", (source - target).max(0));
            }
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    /// Leaves as little as possible to do while the source is frozen.
    async fn catch_up(&self, session: &Session, comparison: Option<&Comparison>) -> Result<(), Error> {
        const SHORT_ROUND: Duration = Duration::from_millis(500);
        const MOST_ROUNDS: usize = 10;
        for _ in 0..MOST_ROUNDS {
            let (began, source) = (clock::now(), session.source_header().await?.revision);
            while clock::timeout(POLL_INTERVAL, session.reached(source)).await.is_err() {
                eprintln!(
                    "catching up: revision {}, lag {} revisions",
                    session.revision(),
                    source - session.revision()
                );
            }
            if let Some(comparison) = comparison {
                while clock::timeout(POLL_INTERVAL, comparison.reached(source)).await.is_err() {
                    eprintln!("comparing: revision {} of {source}", comparison.revision());
                }
            }
            metadata::copy(session, source).await?;
            self.is_behind_its_load.set(false);
            self.last_success.set(clock::now());
            if began.elapsed() < SHORT_ROUND {
                break;
            }
        }
        Ok(())
    }
}
