//! A multi-producer channel whose receiver takes all items at once. The receiver is woken for the first item and when
//! the wanted count is reached, not for each item: reads and proposals arrive by the thousand, and each wake-up costs
//! time on Raft's thread.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The sending end. Cheap to clone.
pub(crate) struct Sender<T>(Arc<Shared<T>>);

/// The receiving end. Dropping it closes the channel and drops the items in it.
pub(crate) struct Receiver<T>(Arc<Shared<T>>);

struct Shared<T> {
    state: Mutex<State<T>>,
    notify: Notify,
}

struct State<T> {
    waiting: Vec<T>,
    /// Number of waiting items at which the receiver is woken.
    wanted: usize,
    closed: bool,
}

/// The receiver is gone.
#[derive(Debug)]
pub(crate) struct Closed;

/// Creates the channel. It is unbounded: senders limit the commands, bytes or reads themselves.
pub(crate) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let state = Mutex::new(State { waiting: Vec::new(), wanted: 1, closed: false });
    let shared = Arc::new(Shared { state, notify: Notify::new() });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Sender<T> {
    pub fn send(&self, item: T) -> Result<(), Closed> {
        let wakes = {
            let mut state = self.0.state.lock();
            if state.closed {
                return Err(Closed);
            }
            state.waiting.push(item);
            let arrived = state.waiting.len();
            arrived == 1 || arrived == state.wanted
        };
        if wakes {
            self.0.notify.notify_one();
        }
        Ok(())
    }

    /// Number of waiting items.
    pub fn len(&self) -> usize {
        self.0.state.lock().waiting.len()
    }
}

impl<T> Receiver<T> {
    /// Waits until `wanted` items are there.
    pub async fn until(&self, wanted: usize) {
        loop {
            {
                let mut state = self.0.state.lock();
                if state.waiting.len() >= wanted {
                    return;
                }
                state.wanted = wanted;
            }
            self.0.notify.notified().await;
        }
    }

    /// Takes all items, in the order they came.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.0.state.lock().waiting)
    }

    /// Closes the channel and returns the items in it.
    pub fn close(&self) -> Vec<T> {
        let mut state = self.0.state.lock();
        state.closed = true;
        std::mem::take(&mut state.waiting)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        drop(self.close()); // outside the lock: dropping an item may wake its sender
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn waiter_for_several_items_is_woken_by_last_one() {
        let (sender, receiver) = channel();
        let mut several = Box::pin(receiver.until(3));
        assert!((&mut several).now_or_never().is_none());
        sender.send(1).expect("open");
        assert!((&mut several).now_or_never().is_none());
        sender.send(2).expect("open");
        let woken = |receiver: &Receiver<i32>| receiver.0.notify.notified().now_or_never().is_some();
        assert!(!woken(&receiver), "not for the second");
        sender.send(3).expect("open");
        assert!(several.now_or_never().is_some());
        assert_eq!((sender.len(), receiver.take(), sender.len()), (3, vec![1, 2, 3], 0));
        assert!(receiver.until(0).now_or_never().is_some());
    }

    #[test]
    fn closed_queue_rejects_and_drops_items() {
        let (sender, receiver) = channel();
        let item = Arc::new(());
        sender.send(Arc::clone(&item)).expect("open");
        drop(receiver);
        assert_eq!(Arc::strong_count(&item), 1);
        assert!(sender.send(item).is_err());
    }
}
