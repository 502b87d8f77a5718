//! The cluster's keys as the controllers hold them. A rotation replaces them while the controllers run.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use pintle_api::tokens::jwt;

use crate::csr;

/// Replaces the keys that the controllers were started with.
#[non_exhaustive]
pub struct KeyUpdates {
    pub(crate) signer: Replaceable<csr::Authority>,
    pub(crate) token_keys: Replaceable<jwt::Keys>,
    /// One for each controller that publishes the CA bundle.
    pub(crate) published: [Replaceable<String>; 2],
}

impl KeyUpdates {
    /// The first certificate of `authority` belongs to its key; all of them are published.
    pub fn replace(&self, authority: csr::Authority, token_keys: jwt::Keys) {
        self.token_keys.set(token_keys);
        self.published.iter().for_each(|bundle| bundle.set(authority.certificate.clone()));
        self.signer.set(authority);
    }
}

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

    fn set(&self, value: T) {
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
