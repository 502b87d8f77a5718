//! A value that is replaced while controllers run, such as a key during a rotation.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

/// A shared value that notifies its listeners when it is replaced.
pub(crate) struct Replaceable<T>(Arc<Inner<T>>);

struct Inner<T> {
    value: RwLock<Arc<T>>,
    listeners: Mutex<Vec<Box<dyn Fn() + Send>>>,
}

impl<T> Replaceable<T> {
    pub(crate) fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.value.read())
    }

    pub(crate) fn on_change(&self, listener: impl Fn() + Send + 'static) {
        self.0.listeners.lock().push(Box::new(listener));
    }

    pub(crate) fn set(&self, value: T) {
        *self.0.value.write() = Arc::new(value);
        self.0.listeners.lock().iter().for_each(|listener| listener());
    }
}

impl<T> From<T> for Replaceable<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(Inner { value: RwLock::new(Arc::new(value)), listeners: Mutex::default() }))
    }
}

impl<T> Clone for Replaceable<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
