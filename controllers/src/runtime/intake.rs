//! Where event handlers put keys: the work queue of the present term, or a short list of the latest ones while not
//! leading.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use pintle_client::reflector::Reflected;
use pintle_client::{Key, ObjectEvent, SharedReflector, WorkQueue};

use super::Subjects;
use crate::limits;
use crate::replaceable::Replaceable;

/// A handle to the current term's work queue. Cheap to clone; clones share the queue.
#[derive(Clone, Default)]
pub struct Intake {
    queue: Arc<RwLock<Option<WorkQueue<Key>>>>,
    /// The latest keys that were added without a queue, newest first.
    recent: Arc<Mutex<VecDeque<Key>>>,
    pub(super) subjects: Arc<Subjects>,
}

/// Closes the intake and its queue when the term ends, however it ends.
pub(crate) struct Open<'a>(&'a Intake);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0.queue.write().take() {
            queue.close();
        }
    }
}

impl Intake {
    pub(crate) fn open(&self, queue: WorkQueue<Key>) -> Open<'_> {
        *self.queue.write() = Some(queue);
        Open(self)
    }

    /// Returns the keys that the previous leader is least likely to have reconciled, newest first.
    pub(super) fn take_recent(&self) -> Vec<Key> {
        std::mem::take(&mut *self.recent.lock()).into()
    }

    /// Enqueues `key`.
    pub fn add(&self, key: Key) {
        if let Some(queue) = &*self.queue.read() {
            return queue.add(key);
        }
        let mut recent = self.recent.lock();
        if recent.front() != Some(&key) {
            recent.truncate(limits::RECENT_KEYS - 1);
            recent.push_front(key);
        }
    }

    pub fn add_after(&self, key: Key, delay: Duration) {
        if let Some(queue) = &*self.queue.read() {
            queue.add_after(key, delay);
        }
    }

    /// Registers a handler that enqueues each object of `reflector` that changes.
    pub fn every<K: Reflected>(&self, reflector: &SharedReflector<K>) {
        self.subjects.keyed_by(reflector.clone());
        self.mapped(reflector, |object| [Key::of(object.meta())]);
    }

    /// Registers a handler that enqueues all objects of `reflector` when `value` is replaced.
    pub(crate) fn all_when_replaced<K: Reflected, T>(&self, reflector: &SharedReflector<K>, value: &Replaceable<T>) {
        let (intake, reflector) = (self.clone(), reflector.clone());
        value.on_change(move || reflector.keys().into_iter().for_each(|key| intake.add(key)));
    }

    /// Enqueues `key` whenever `value` is replaced.
    pub(crate) fn when_replaced<T>(&self, key: Key, value: &Replaceable<T>) {
        let intake = self.clone();
        value.on_change(move || intake.add(key.clone()));
    }

    /// Registers a handler that enqueues `keys_of` each changed object of `reflector`, for both its old and its new
    /// version.
    pub fn mapped<K, I>(&self, reflector: &SharedReflector<K>, keys_of: impl Fn(&K) -> I + Send + Sync + 'static)
    where
        K: Reflected,
        I: IntoIterator<Item = Key>,
    {
        let intake = self.clone();
        reflector.on_event(move |event| {
            if let ObjectEvent::Updated { old, .. } = event {
                keys_of(old).into_iter().for_each(|key| intake.add(key));
            }
            keys_of(event.object()).into_iter().for_each(|key| intake.add(key));
        });
    }
}
