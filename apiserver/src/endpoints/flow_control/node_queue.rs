//! Admits the new connections of nodes at the rate that this server can serve.
//!
//! After a failover or a restart, thousands of nodes open their watches and sessions at once. If all were served
//! concurrently, all would time out and try again. So the first requests of a connection wait for its turn, in order of
//! arrival, and the turn lasts until they have responses. The waiting nodes cost only their pings.
//!
//! Invariants: a node has one turn at a time, however many connections it opens. A request holds a turn for at most
//! [`TURN`]. An admitted connection never waits again.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use pintle_base::clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Nodes that are admitted concurrently: enough to share log syncs, and few enough to leave Raft its CPU time.
const TURNS: usize = 32;
/// The longest turn, so that slow requests cannot stop the queue.
const TURN: Duration = Duration::from_secs(1);

type Turn = BoxFuture<'static, Option<Arc<OwnedSemaphorePermit>>>;

/// Cheap to clone; clones are the same queue.
#[derive(Clone)]
pub(crate) struct NodeQueue {
    turns: Arc<Semaphore>,
    /// The nodes that wait or have their turn.
    nodes: Arc<Mutex<HashMap<String, WeakShared<Turn>>>>,
    has_backlog: watch::Sender<bool>,
}

/// Whether one connection has been admitted.
#[derive(Default)]
pub(crate) struct Admitted(AtomicBool);

impl Admitted {
    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for NodeQueue {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(TURNS)), nodes: Arc::default(), has_backlog: watch::Sender::default() }
    }
}

impl NodeQueue {
    /// Runs `request` in the turn of `node`. `ready` resolves once the server can serve; if it does not within the
    /// turn, the request runs to get its error, and the connection is not admitted.
    pub async fn serve<T>(
        &self,
        node: &str,
        admitted: &Admitted,
        ready: impl Future<Output = ()>,
        request: impl Future<Output = T>,
    ) -> T {
        let entry = self.join(node);
        if let Some(turn) = entry.turn.clone() {
            turn.await;
        }
        let end = clock::now() + TURN;
        if clock::timeout_at(end, ready).await.is_ok() {
            admitted.0.store(true, Ordering::Relaxed);
        }
        let mut request = pin!(request);
        let response = clock::timeout_at(end, &mut request).await;
        drop(entry);
        match response {
            Ok(response) => response,
            Err(_) => request.await,
        }
    }

    /// True while any node waits for its turn.
    pub fn backlog(&self) -> watch::Receiver<bool> {
        self.has_backlog.subscribe()
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.nodes.lock().len()
    }

    fn join<'a>(&'a self, node: &'a str) -> Entry<'a> {
        let mut nodes = self.nodes.lock();
        let turn = nodes.get(node).and_then(WeakShared::upgrade).unwrap_or_else(|| {
            let permit = Arc::clone(&self.turns).acquire_owned();
            let turn = permit.map(|permit| permit.ok().map(Arc::new)).boxed().shared();
            nodes.extend(turn.downgrade().map(|turn| (node.to_owned(), turn)));
            turn
        });
        self.publish(nodes.len());
        Entry { queue: self, node, turn: Some(turn) }
    }

    fn publish(&self, nodes: usize) {
        self.has_backlog.send_if_modified(|old| std::mem::replace(old, nodes > TURNS) != *old);
    }
}

/// One request's share of its node's queue entry. The last one to be dropped passes the turn on.
struct Entry<'a> {
    queue: &'a NodeQueue,
    node: &'a str,
    turn: Option<Shared<Turn>>,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut nodes = self.queue.nodes.lock();
        self.turn = None;
        if nodes.get(self.node).is_some_and(|turn| turn.upgrade().is_none()) {
            nodes.remove(self.node);
        }
        self.queue.publish(nodes.len());
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::future::join_all;
    use tokio::task::JoinSet;

    use super::*;

    /// The server has one CPU, and each node sends three requests of 2 ms. Without the queue, the last would take as
    /// long as all of them together.
    #[tokio::test(start_paused = true)]
    async fn request_latency_stays_low_during_node_burst() {
        for nodes in [5000, 50_000] {
            let (queue, cpu, began) = (NodeQueue::default(), Arc::new(Semaphore::new(1)), clock::now());
            let mut tasks = JoinSet::new();
            for node in 0..nodes {
                let (queue, cpu) = (queue.clone(), Arc::clone(&cpu));
                tasks.spawn(async move {
                    let (node, admitted) = (node.to_string(), Admitted::default());
                    let request = async || {
                        let began = clock::now();
                        let _cpu = cpu.acquire().await;
                        clock::sleep(Duration::from_millis(2)).await;
                        began.elapsed()
                    };
                    let times = join_all((0..3).map(|_| queue.serve(&node, &admitted, ready(()), request()))).await;
                    times.into_iter().max().filter(|_| admitted.get())
                });
            }
            clock::sleep(TURN).await;
            assert!(*queue.backlog().borrow());
            let times = tasks.join_all().await;
            assert!(times.iter().all(|time| time.is_some_and(|time| time < Duration::from_millis(200))));
            assert!(began.elapsed() <= Duration::from_millis(6) * nodes + TURN, "the CPU is never idle");
            assert!(!*queue.backlog().borrow() && queue.nodes.lock().is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_and_cancelled_requests_do_not_block_queue() {
        let (queue, mut tasks) = (NodeQueue::default(), JoinSet::new());
        let mut hang = |node: String| {
            let queue = queue.clone();
            tasks.spawn(async move { queue.serve(&node, &Admitted::default(), ready(()), pending::<()>()).await })
        };
        let wait_of_another = async || {
            clock::sleep(Duration::from_millis(1)).await;
            let began = clock::now();
            queue.serve("another", &Admitted::default(), ready(()), async { began.elapsed() }).await
        };
        (0..1000).for_each(|_| drop(hang("greedy".to_owned())));
        assert_eq!(wait_of_another().await, Duration::ZERO);
        let slow: Vec<_> = (0..1000).map(|node| hang(node.to_string())).collect();
        clock::sleep(Duration::from_millis(1)).await;
        slow[TURNS..].iter().for_each(|task| task.abort());
        assert!((TURN / 2..=TURN).contains(&wait_of_another().await));
    }

    #[tokio::test(start_paused = true)]
    async fn unready_server_responds_but_admits_no_node() {
        let admitted = Admitted::default();
        assert_eq!(NodeQueue::default().serve("n", &admitted, pending(), ready(429)).await, 429);
        assert!(!admitted.get());
    }
}
