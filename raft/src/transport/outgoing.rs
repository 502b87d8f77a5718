//! The leader's AppendEntries stream to one follower, with openraft's requests in order. A request without entries only
//! carries a newer commit index. It may wait a moment for the next request, and is skipped if one comes.
//!
//! Always holds: a skipped request is followed by one from the same leader with at least the same commit index, whose
//! response openraft counts for both. The last request is never skipped.

use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use pintle_base::clock;
use tokio::sync::Notify;

use crate::core::TypeConfig;
use crate::limits;

type Request = AppendEntriesRequest<TypeConfig>;

/// Yields the requests of `input` for one stream. `may_wait` decides whether a request may be delayed, and `hurry`
/// sends a delayed one.
pub(super) fn outgoing<S, W>(input: S, hurry: Arc<Notify>, may_wait: W) -> impl Stream<Item = Request> + Send + 'static
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
    W: Fn() -> bool + Send + 'static,
{
    // openraft's stream must not be polled after its end, which may come while a request is held.
    let outgoing = Outgoing { input: input.fuse(), hurry, may_wait, next: None };
    stream::unfold(outgoing, |mut outgoing| async move {
        let request = outgoing.request().await?;
        Some((request, outgoing))
    })
}

struct Outgoing<S, W> {
    input: S,
    hurry: Arc<Notify>,
    may_wait: W,
    /// Taken from the input, and goes next.
    next: Option<Request>,
}

impl<S: Stream<Item = Request> + Unpin, W: Fn() -> bool> Outgoing<S, W> {
    async fn request(&mut self) -> Option<Request> {
        let first = match self.next.take() {
            Some(request) => request,
            None => self.input.next().await?,
        };
        if !first.entries.is_empty() || !(self.may_wait)() {
            return Some(first);
        }
        let deadline = clock::now() + limits::COMMIT_LINGER;
        let mut held = first;
        loop {
            let next = tokio::select! {
                biased;
                next = self.input.next() => next,
                () = self.hurry.notified() => None,
                () = clock::sleep_until(deadline) => None,
            };
            match next {
                None => return Some(held),
                Some(next) if !covers(&next, &held) => {
                    self.next = Some(next);
                    return Some(held);
                }
                Some(next) if next.entries.is_empty() => held = next,
                Some(next) => return Some(next),
            }
        }
    }
}

/// Whether `next` makes `held`, which has no entries, redundant.
fn covers(next: &Request, held: &Request) -> bool {
    next.vote == held.vote && next.prev_log_id == held.prev_log_id && next.leader_commit >= held.leader_commit
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Entry, Vote, raft_log_id};
    use crate::machine::LogId;
    use openraft::EntryPayload;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    fn request(previous: u64, entries: u64, commit: u64) -> Request {
        let id = |index| raft_log_id(LogId { term: 1, index });
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Blank };
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(previous)),
            entries: (previous + 1..=previous + entries).map(entry).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    /// Number of entries and commit index of what is sent, and after how many milliseconds.
    async fn sent(stream: &mut (impl Stream<Item = Request> + Unpin)) -> Option<(usize, u64, u128)> {
        let began = clock::now();
        let request = stream.next().await?;
        Some((request.entries.len(), request.leader_commit.map_or(0, |id| id.index), began.elapsed().as_millis()))
    }

    fn stream(hurry: &Arc<Notify>) -> (mpsc::UnboundedSender<Request>, impl Stream<Item = Request> + Unpin + use<>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (sender, Box::pin(outgoing(UnboundedReceiverStream::new(receiver), Arc::clone(hurry), || true)))
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_sent_with_next_entry_or_after_short_delay() {
        let hurry = Arc::default();
        let (input, mut stream) = stream(&hurry);
        let put = |request| input.send(request).expect("it listens");
        put(request(1, 1, 1));
        assert_eq!(sent(&mut stream).await, Some((1, 1, 0)), "entries do not wait");
        put(request(2, 0, 2));
        put(request(2, 0, 2));
        put(request(2, 2, 2));
        assert_eq!(sent(&mut stream).await, Some((2, 2, 0)));
        put(request(4, 0, 3));
        put(request(4, 0, 4));
        let (entries, commit, after) = sent(&mut stream).await.expect("a request");
        assert_eq!((entries, commit), (0, 4));
        assert!((1..=3).contains(&after), "{after}");
        put(request(4, 0, 5));
        let (found, ()) = tokio::join!(sent(&mut stream), async { hurry.notify_waiters() });
        assert_eq!(found, Some((0, 5, 0)));
    }

    #[tokio::test(start_paused = true)]
    async fn follower_with_watchers_gets_commit_index_immediately() {
        let (sender, receiver) = mpsc::unbounded_channel();
        let input = UnboundedReceiverStream::new(receiver);
        let mut stream = Box::pin(outgoing(input, Arc::default(), || false));
        for commit in [3, 4] {
            sender.send(request(4, 0, commit)).expect("it listens");
            assert_eq!(sent(&mut stream).await, Some((0, commit, 0)));
        }
    }

    /// As openraft's: it panics if it is asked once more.
    #[tokio::test(start_paused = true)]
    async fn ended_input_is_not_polled_again() {
        let one = stream::unfold(Some(request(2, 0, 2)), |next| async move { Some((next?, None)) });
        let mut stream = Box::pin(outgoing(Box::pin(one), Arc::default(), || true));
        assert_eq!(sent(&mut stream).await, Some((0, 2, 0)));
        assert_eq!(sent(&mut stream).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_update_is_dropped_only_if_next_request_supersedes_it() {
        let (input, mut stream) = stream(&Arc::default());
        let put = |request| input.send(request).expect("it listens");
        put(request(2, 0, 2));
        put(request(1, 3, 2)); // it goes back
        assert_eq!(sent(&mut stream).await, Some((0, 2, 0)));
        assert_eq!(sent(&mut stream).await, Some((3, 2, 0)));
        put(request(4, 0, 3));
        drop(input);
        assert_eq!(sent(&mut stream).await, Some((0, 3, 0)));
        assert_eq!(sent(&mut stream).await, None);
    }
}
