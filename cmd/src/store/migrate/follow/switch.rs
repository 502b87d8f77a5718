//! The switchover: freezes the source, copies the rest, compares hashes, and opens the target.
//!
//! Always holds: this run's alarm is disarmed only if this run has certainly not opened the target, and that of an earlier
//! run only after this one's claim has fenced it. So source and target never both take writes.

use pintle_base::clock;
use pintle_proto::etcdserverpb::alarm_request::AlarmAction;
use pintle_proto::etcdserverpb::{AlarmRequest, AlarmType, HashKvRequest};
use pintle_proto::store_v1::ImportRecord;
use pintle_proto::store_v1::import_step::Step;

use super::metadata;
use super::session::{Error, Session};

/// The bits of an alarm's member id that come from the session. The others come from the target's cluster id.
const SESSION_BITS: u64 = 0xffff_ffff;

/// A frozen source, with which the target agrees.
pub(super) struct Verified {
    revision: i64,
    hash: u32,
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
    Verified { revision, hash, frozen }: Verified,
) -> Result<String, Error> {
    match session.apply(Step::Finish(revision)).await {
        Ok(_) => Ok(format!(
            "Switched over at revision {revision}, with hash {hash} on both sides. Writes paused for {:.2} s.\n\
             Point the clients at the target now. The source rejects writes; do not disarm its alarm.",
            frozen.elapsed().as_secs_f64()
        )),
        Err(error @ Error::Fatal(_)) => Err(abort(session, &error).await),
        Err(error) => Err(Error::Fatal(format!(
            "{}. The target may be open, so the source still rejects writes; run this again to find out",
            error.text()
        ))),
    }
}

/// Revisions must be copied meanwhile. After an error or a cancellation, call [`abort`].
pub(super) async fn freeze_and_verify(session: &Session) -> Result<Verified, Error> {
    eprintln!("stopping writes at the source");
    let frozen = clock::now();
    set_alarm(session, own_alarm(session), AlarmAction::Activate).await?;
    let revision = session.source_header().await?.revision;
    let reached = clock::timeout(session.source.settings.command_timeout, session.reached(revision)).await;
    reached.map_err(|_| Error::Fatal(format!("the target did not reach revision {revision} in time")))?;
    metadata::copy(session).await?;
    // With a revision, etcd may return the hash that it kept from a compaction.
    let (source, target) =
        tokio::try_join!(session.ask_source("hash the data", HashKvRequest { revision: 0 }), async {
            session.target_status().await?;
            session.ask_target("hash the data", HashKvRequest { revision: 0 }).await
        })?;
    let is_frozen = corrupt_alarms(session).await?.contains(&own_alarm(session));
    if !is_frozen || session.source_header().await?.revision != revision {
        return Err(Error::Fatal("the source's alarm was disarmed during the switchover".to_owned()));
    }
    if source.hash != target.hash {
        return Err(Error::Fatal(format!(
            "the hashes of revision {revision} differ: {} at the source, {} at the target. Compare the source's members \
             with `etcdctl endpoint hashkv --cluster`, and migrate to an empty target",
            source.hash, target.hash
        )));
    }
    Ok(Verified { revision, hash: source.hash, frozen })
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
    Ok(format!("Switched over already, at revision {revision}. The source has not changed since."))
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
