//! Copies what a watch does not show: users and roles, leases, and the compact revision.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use pintle_etcdctl::client::CallError;
use pintle_proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
};
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportLease, ImportLeases};

use super::super::slow_step;
use super::load;
use super::session::{Error, Session, probe};

const LOOKUPS_AT_ONCE: usize = 64;
const LEASES_PER_STEP: usize = 10_000;

/// Compacts the target at most up to `revision`, which it must have.
pub(super) async fn copy(session: &Session, revision: i64) -> Result<(), Error> {
    copy_auth(session).await?;
    let leases = slow_step::run("copying the leases", copy_leases(session));
    tokio::try_join!(leases, copy_compaction(session, revision)).map(drop)
}

/// Like [`copy`], but never makes a frozen source wait for a snapshot. Returns the number of the source's leases.
pub(super) async fn copy_while_frozen(session: &Session, revision: i64) -> Result<usize, Error> {
    let (leases, ()) = tokio::try_join!(copy_leases(session), copy_compaction(session, revision))?;
    if !is_auth_current(session).await? {
        return Err(Error::Fatal("users or roles changed during the switchover; run this again".to_owned()));
    }
    Ok(leases)
}

/// Whether authentication is enabled at the source, and the revision of its users and roles.
pub(super) async fn source_auth(session: &Session) -> Result<(bool, u64), Error> {
    match session.source.send(AuthStatusRequest {}).await {
        Ok(status) => Ok(auth_version(&status)),
        Err(CallError::Refused(status)) if status.code() == tonic::Code::Unimplemented => {
            Err(Error::Fatal("only etcd 3.5 or later can be followed; upgrade it, or migrate without --follow".into()))
        }
        Err(error) => Err(Error::of("read the auth status at the source", &error)),
    }
}

fn auth_version(status: &AuthStatusResponse) -> (bool, u64) {
    (status.enabled, status.auth_revision.max(1))
}

async fn copy_auth(session: &Session) -> Result<(), Error> {
    if is_auth_current(session).await? {
        return Ok(());
    }
    load::reload_auth(session).await?;
    match is_auth_current(session).await? {
        true => Ok(()),
        false => Err(Error::Transient("users or roles keep changing at the source".to_owned())),
    }
}

async fn is_auth_current(session: &Session) -> Result<bool, Error> {
    let target = session.ask_target("read the auth status", AuthStatusRequest {}).await?;
    Ok(source_auth(session).await? == auth_version(&target))
}

/// Returns the number of the source's leases.
async fn copy_leases(session: &Session) -> Result<usize, Error> {
    let ids = |list: LeaseLeasesResponse| list.leases.iter().map(|lease| lease.id).collect::<BTreeSet<i64>>();
    let (source, target) = tokio::try_join!(
        session.ask_source("list the leases", LeaseLeasesRequest {}),
        session.ask_target("list the leases", LeaseLeasesRequest {})
    )?;
    let (source, target) = (ids(source), ids(target));
    let look_up = async |id: &i64| {
        let lease = session.ask_source("read a lease", LeaseTimeToLiveRequest { id: *id, keys: false }).await?;
        Ok::<_, Error>(ImportLease { id: *id, ttl_seconds: lease.granted_ttl })
    };
    let lookups = stream::iter(source.difference(&target)).map(look_up).buffer_unordered(LOOKUPS_AT_ONCE);
    let mut granted: Vec<ImportLease> = lookups.try_collect().await?;
    // The others have ended since they were listed.
    granted.retain(|lease| lease.ttl_seconds > 0);
    let ended: Vec<i64> = target.difference(&source).copied().collect();
    let grants = granted.chunks(LEASES_PER_STEP).map(|it| ImportLeases { granted: it.to_vec(), ended: Vec::new() });
    let ends = ended.chunks(LEASES_PER_STEP).map(|it| ImportLeases { granted: Vec::new(), ended: it.to_vec() });
    for step in grants.chain(ends) {
        session.apply(Step::Leases(step)).await?;
    }
    Ok(source.len())
}

/// etcd reports its compact revision only with a hash of all data, so this searches for the oldest readable revision.
async fn copy_compaction(session: &Session, up_to: i64) -> Result<(), Error> {
    let is_readable = async |revision: i64| match session.source.send(probe(revision)).await {
        Ok(_) => Ok(true),
        Err(error) if error.has_message("etcdserver: mvcc: required revision has been compacted") => Ok(false),
        Err(error) => Err(Error::of("read the compact revision at the source", &error)),
    };
    let (mut compacted, mut readable) = (session.compact_revision.get().max(1), up_to);
    // A compaction beyond `up_to` is copied once the target has caught up.
    if is_readable(compacted).await? || !is_readable(readable).await? {
        return Ok(());
    }
    while readable - compacted > 1 {
        let middle = compacted.midpoint(readable);
        if is_readable(middle).await? { readable = middle } else { compacted = middle }
    }
    session.apply(Step::Compact(readable)).await.map(drop)
}
