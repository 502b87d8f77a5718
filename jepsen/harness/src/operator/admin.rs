//! Administrative requests to a store. Those that change its members are retried until they have taken effect.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock;
use pintle_proto::etcdserverpb::cluster_client::ClusterClient;
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_proto::etcdserverpb::{
    self, MemberAddRequest, MemberListRequest, MemberPromoteRequest, SnapshotRequest, StatusRequest,
};

use crate::session::WHOLE;
use crate::wire::{Client, Member};

/// Short at first, so that a paused member does not delay the search for the leader.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// A leader that is short of CPU goes on committing, but takes seconds for each response.
const LONGEST_STATUS_TIMEOUT: Duration = Duration::from_secs(4);
/// A busy machine may need several elections.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(100);

/// Repeats an attempt for up to a minute.
pub async fn retry<T, F: Future<Output = Result<T>>>(what: &str, attempt: impl Fn() -> F) -> Result<T> {
    let deadline = clock::now() + WHOLE;
    loop {
        match clock::timeout(ATTEMPT_TIMEOUT, attempt()).await.unwrap_or_else(|timeout| Err(timeout.into())) {
            Err(_) if clock::now() < deadline => clock::sleep(RETRY).await,
            result => return result.with_context(|| what.to_owned()),
        }
    }
}

/// The status of each member that responds.
async fn statuses(clients: &[Client], timeout: Duration) -> Vec<Option<Member>> {
    let responses = futures::future::join_all(clients.iter().map(|client| client.status(timeout))).await;
    responses.into_iter().map(Result::ok).collect()
}

/// Returns the leader and the status of all members. Waits if there is no leader.
pub async fn leader(clients: &[Client]) -> Result<(usize, Vec<Option<Member>>)> {
    find_leader(|timeout| statuses(clients, timeout)).await
}

async fn find_leader<F: Future<Output = Vec<Option<Member>>>>(
    request_statuses: impl Fn(Duration) -> F,
) -> Result<(usize, Vec<Option<Member>>)> {
    let deadline = clock::now() + ELECTION_TIMEOUT;
    let mut timeout = STATUS_TIMEOUT;
    loop {
        let statuses = request_statuses(timeout).await;
        let term = |(at, member): (usize, &Option<Member>)| {
            member.as_ref().filter(|member| member.status.leads).map(|member| (member.status.term, at))
        };
        match statuses.iter().enumerate().filter_map(term).max() {
            Some((_, leader)) => return Ok((leader, statuses)),
            None if clock::now() > deadline => {
                bail!(
                    "{} of {} members respond, and none of them leads",
                    statuses.iter().flatten().count(),
                    statuses.len()
                )
            }
            None => clock::sleep(RETRY / 2).await,
        }
        timeout = LONGEST_STATUS_TIMEOUT.min(timeout * 2);
    }
}

/// Transfers the leadership to a member, unless it leads.
pub async fn make_leader(clients: &[Client], member: usize) -> Result<()> {
    retry("transfer the leadership", || async {
        let (leader, statuses) = leader(clients).await?;
        let id = statuses[member].as_ref().context("the member does not respond")?.id;
        if leader == member { Ok(()) } else { clients[leader].move_leader(id, ELECTION_TIMEOUT).await }
    })
    .await
}

/// The member's applied index and revision.
pub async fn applied(client: &Client) -> Result<(u64, i64)> {
    let status = MaintenanceClient::new(client.channel()).status(StatusRequest::default()).await?.into_inner();
    Ok((status.raft_applied_index, status.header.map_or(0, |header| header.revision)))
}

async fn member_at(client: &Client, url: &str) -> Result<Option<etcdserverpb::Member>> {
    let list = ClusterClient::new(client.channel()).member_list(MemberListRequest { linearizable: true }).await?;
    Ok(list.into_inner().members.into_iter().find(|member| member.peer_ur_ls.iter().any(|own| own == url)))
}

/// Removes the member with this peer URL.
pub async fn remove(client: &Client, url: &str) -> Result<()> {
    retry("remove the member", || async {
        match member_at(client, url).await? {
            Some(member) => client.remove_member(member.id, ATTEMPT_TIMEOUT).await,
            None => Ok(()),
        }
    })
    .await
}

/// Returns the id of the new learner.
pub async fn add_learner(client: &Client, url: &str) -> Result<u64> {
    retry("add a learner", || async {
        if let Some(member) = member_at(client, url).await? {
            return Ok(member.id);
        }
        let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: true };
        let response = ClusterClient::new(client.channel()).member_add(request).await?;
        Ok(response.into_inner().member.context("the response has no member")?.id)
    })
    .await
}

pub async fn promote(client: &Client, url: &str) -> Result<()> {
    retry("promote the learner", || async {
        let member = member_at(client, url).await?.context("it is not a member")?;
        if member.is_learner {
            ClusterClient::new(client.channel()).member_promote(MemberPromoteRequest { id: member.id }).await?;
        }
        Ok(())
    })
    .await
}

/// Saves a snapshot of the member's own data, which needs no quorum.
pub async fn save_snapshot(client: &Client, path: &Path) -> Result<()> {
    retry("save a snapshot", || async {
        let mut file = std::fs::File::create(path)?;
        let mut chunks = MaintenanceClient::new(client.channel()).snapshot(SnapshotRequest {}).await?.into_inner();
        while let Some(chunk) = chunks.message().await? {
            file.write_all(&chunk.blob)?;
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Status;

    async fn search(latency: Duration) -> Result<usize> {
        let respond = move |timeout: Duration| async move {
            let leader = Member { id: 1, leader: 1, status: Status { leads: true, ..Status::default() } };
            let has_responded = clock::timeout(timeout, clock::sleep(latency)).await.is_ok();
            vec![has_responded.then_some(leader)]
        };
        Ok(find_leader(respond).await?.0)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_leader_is_found_and_silence_is_reported() {
        assert_eq!(search(STATUS_TIMEOUT * 3).await.expect("a leader"), 0);
        assert!(search(WHOLE).await.expect_err("no response").to_string().starts_with("0 of 1 members respond"));
    }
}
