//! The metadata key `hasleader`: clients that send it get an error instead of waiting while there is no leader.

use futures::future::{BoxFuture, FutureExt, ready};
use futures::{Stream, StreamExt, future, stream};
use pintle_base::clock;
use tokio::sync::watch::Receiver;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::shared::Leadership;
use crate::store::Store;

/// Rejects a call that requires a leader while there is none.
pub(super) fn require(store: &Store, metadata: &MetadataMap) -> Result<(), Status> {
    if is_wanted(metadata) && store.published().leader.is_none() { Err(none()) } else { Ok(()) }
}

fn is_wanted(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}

pub(super) fn none() -> Status {
    Status::new(Code::Unavailable, "etcdserver: no leader")
}

/// Resolves after three election timeouts without a leader, if the stream requires one.
pub(super) fn lost(store: &Store, metadata: &MetadataMap) -> BoxFuture<'static, ()> {
    match is_wanted(metadata) {
        true => gone_for(store.leadership(), store.options().leader_patience).boxed(),
        false => future::pending().boxed(),
    }
}

/// Passes `responses` on until the leader is `lost`, then ends them with an error, so that the client tries another
/// member.
pub(super) fn until_lost<T: Send + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    lost: BoxFuture<'static, ()>,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let responses = responses.map(Some).chain(stream::once(ready(None)));
    let lost = stream::once(lost.map(|()| Some(Err(none()))));
    stream::select(responses, lost).take_while(|response| ready(response.is_some())).filter_map(ready)
}

async fn gone_for(mut leadership: Receiver<Leadership>, timeout: std::time::Duration) {
    loop {
        if leadership.wait_for(|now| now.leader.is_none()).await.is_err() {
            return;
        }
        if clock::timeout(timeout, leadership.wait_for(|now| now.leader.is_some())).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stream_ends_after_last_response_or_on_leader_loss() {
        let responses = || stream::iter([Ok(1), Ok(2)]);
        let all: Vec<_> = until_lost(responses(), future::pending().boxed()).map(Result::ok).collect().await;
        assert_eq!(all, [Some(1), Some(2)]);
        let waiting = responses().chain(stream::pending());
        let mut watcher = until_lost(waiting, async { tokio::task::yield_now().await }.boxed()).boxed();
        let error = loop {
            if let Err(error) = watcher.next().await.expect("it does not end") {
                break error;
            }
        };
        assert_eq!(error.message(), "etcdserver: no leader");
    }
}
