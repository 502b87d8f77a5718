//! The switchover: freezes the source, copies and compares the rest, holds the leases, and opens the target.
//!
//! Always holds: this run's alarm is disarmed only if this run has certainly not opened the target, and that of an earlier
//! run only after this one's claim has fenced it. So source and target never both take writes.

use pintle_base::clock;
use pintle_proto::etcdserverpb::alarm_request::AlarmAction;
use pintle_proto::etcdserverpb::{AlarmRequest, AlarmType};
use pintle_proto::store_v1::ImportRecord;
use pintle_proto::store_v1::import_step::Step;

use super::hold::{self, MonitorConfig};
use super::metadata;
use super::session::{Error, Session};
use super::verify::{CommonHash, Comparison};

/// The bits of an alarm's member id that come from the session. The others come from the target's cluster id.
const SESSION_BITS: u64 = 0xffff_ffff;

/// A frozen source, with which the target agrees.
pub(super) struct Verified {
    revision: i64,
    common: CommonHash,
    /// Set if leases are on hold.
    monitor: Option<MonitorConfig>,
    frozen: clock::Instant,
}

pub(super) async fn check_source(session: &Session) -> Result<(), Error> {
    match corrupt_alarms(session).await?.first() {
        None => Ok(()),
        Some(member) => Err(Error::Fatal(format!(
            "the source has a CORRUPT alarm for member {member:x}: it is damaged, or was switched over to another target"
        ))),
    }
}

/// Returns the summary for the user.
pub(super) async fn open_target(
    session: &Session,
    Verified { revision, common, monitor, frozen }: Verified,
) -> Result<String, Error> {
    match session.apply(Step::Finish(revision)).await {
        Ok(_) => Ok(format!(
            "Switched over at revision {revision}, with hash {} on both sides at revision {}, and equal changes since. \
             Writes paused for {:.2} s.\n\
             Point the clients at the target now, close their connections to the source, and stop it. The source \
             rejects writes; do not disarm its alarm.{}",
            common.hash,
            common.revision,
            frozen.elapsed().as_secs_f64(),
            monitor.as_ref().map(MonitorConfig::start).unwrap_or_default()
        )),
        Err(error @ Error::Fatal(_)) => Err(abort(session, &error).await),
        Err(error) => Err(Error::Fatal(format!(
            "{}. The target may be open, so the source still rejects writes; run this again to find out",
            error.text()
        ))),
    }
}

/// Revisions must be copied and compared meanwhile. After an error or a cancellation, call [`abort`].
pub(super) async fn freeze_and_verify(
    session: &Session,
    comparison: &Comparison,
    common: CommonHash,
) -> Result<Verified, Error> {
    let monitor = MonitorConfig::read(session).await?;

    eprintln!("stopping writes at the source");
    let frozen = clock::now();
    set_alarm(session, own_alarm(session), AlarmAction::Activate).await?;
    let revision = session.source_header().await?.revision;
    let reached = clock::timeout(session.source.settings.command_timeout, comparison.reached(revision)).await;
    reached.map_err(|_| Error::Fatal(format!("the target did not reach revision {revision} in time")))?;

    let has_leases = metadata::copy_while_frozen(session, revision).await? > 0;
    if has_leases {
        hold::begin(session).await?;
    }

    let is_frozen = corrupt_alarms(session).await?.contains(&own_alarm(session));
    if !is_frozen || session.source_header().await?.revision != revision {
        return Err(Error::Fatal("the source's alarm was disarmed during the switchover".to_owned()));
    }
    Ok(Verified { revision, common, monitor: has_leases.then_some(monitor), frozen })
}

/// Makes the source writable again, and returns the error for the user.
pub(super) async fn abort(session: &Session, error: &Error) -> Error {
    Error::Fatal(match set_alarm(session, own_alarm(session), AlarmAction::Deactivate).await {
        Ok(()) => format!("{}. The switchover is aborted, and the source takes writes again", error.text()),
        Err(also) => format!(
            "{}. The switchover is aborted, but the source may still reject writes ({}); run this again, or \
             `etcdctl alarm disarm` there",
            error.text(),
            also.text()
        ),
    })
}

/// Makes the source writable again after a switchover that was killed.
pub(super) async fn disarm_earlier_runs(session: &Session) -> Result<(), Error> {
    let of_this_target = |member: &u64| member & !SESSION_BITS == session.target_id & !SESSION_BITS;
    let earlier: Vec<u64> = corrupt_alarms(session).await?.into_iter().filter(of_this_target).collect();
    for member in earlier {
        // The alarm could also be that of a later run.
        session.confirm_claim().await?;
        set_alarm(session, member, AlarmAction::Deactivate).await?;
        eprintln!("an interrupted switchover had stopped the source's writes; it takes writes again");
    }
    Ok(())
}

/// Reports a migration that is complete, and fails if the source has changed since.
pub(super) async fn review(session: &Session, record: &ImportRecord) -> Result<String, Error> {
    let (source, revision) = (session.source_header().await?, record.revision);
    if source.cluster_id != record.source {
        return Err(Error::Fatal(format!("the target is not empty: it has taken over cluster {:x}", record.source)));
    }
    if source.revision != revision {
        return Err(Error::Fatal(format!(
            "the source was written to after the switchover: it is at revision {}, and the target lacks its changes \
             after {revision}. Stop its clients; `etcdctl watch --prefix '' --rev {}` lists those changes",
            source.revision,
            revision + 1
        )));
    }
    if corrupt_alarms(session).await?.is_empty() {
        eprintln!("warning: the source's alarm was disarmed, so it takes writes that the target will not get");
    }

    let mut summary = format!("Switched over already, at revision {revision}. The source has not changed since.");
    // The earlier run may have been killed before it started its monitor. A second one does no harm.
    if session.ask_target("read the hold", hold::marker_request()).await?.granted_ttl > 0 {
        summary += &MonitorConfig::read(session).await?.start();
    }
    Ok(summary)
}

fn own_alarm(session: &Session) -> u64 {
    (session.target_id & !SESSION_BITS) | (session.id & SESSION_BITS)
}

/// Returns the member ids of the source's CORRUPT alarms.
async fn corrupt_alarms(session: &Session) -> Result<Vec<u64>, Error> {
    let alarms = session.ask_source("list the alarms", AlarmRequest::default()).await?.alarms;
    Ok(alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt).map(|alarm| alarm.member_id).collect())
}

async fn set_alarm(session: &Session, member_id: u64, action: AlarmAction) -> Result<(), Error> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
    session.ask_source("change the alarm", request).await.map(drop)
}
