//! Password hashing, before a password is proposed and when a user logs in. Each hash takes a core for tens of
//! milliseconds by design, so a bounded number is computed at once, on threads where nothing else waits.

use std::sync::{Arc, OnceLock};

use pintle_proto::store_v1::AuthFailure;
use tokio::sync::Semaphore;

use crate::error::{AuthError, StoreError};
use crate::limits;

#[derive(Clone)]
pub(crate) struct Passwords {
    cost: u32,
    slots: Arc<Semaphore>,
    /// A dummy hash that the passwords of unknown users are compared with, so that response times do not reveal which
    /// users exist.
    of_nobody: Arc<OnceLock<String>>,
}

impl Passwords {
    /// Creates the hasher. `cost` is bcrypt's: the work doubles with each step.
    pub fn new(cost: u32) -> Self {
        Self { cost, slots: Arc::new(Semaphore::new(limits::PASSWORD_HASHES)), of_nobody: Arc::default() }
    }

    /// The hash of a password in bcrypt's text form.
    pub async fn hash(&self, password: String) -> Result<String, StoreError> {
        if password.len() > limits::PASSWORD_BYTES {
            return Err(AuthError(AuthFailure::PasswordTooLong).into());
        }
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash(&password, cost)).await?;
        hashed.map_err(|error| StoreError::storage(std::io::Error::other(error)))
    }

    /// Whether `password` matches `hash`. Without a hash it does the same work and returns false.
    pub async fn matches(&self, password: String, hash: Option<String>) -> Result<bool, StoreError> {
        let known = hash.is_some();
        let (of_nobody, cost) = (Arc::clone(&self.of_nobody), self.cost);
        let same = self
            .run(move || {
                let of_nobody = || of_nobody.get_or_init(|| bcrypt::hash("", cost).unwrap_or_default()).clone();
                bcrypt::verify(&password, &hash.unwrap_or_else(of_nobody))
            })
            .await?;
        Ok(known && same.unwrap_or(false))
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, StoreError> {
        let slot = Arc::clone(&self.slots).acquire_owned().await.map_err(|_| StoreError::Stopped)?;
        // Hashing continues after its caller has gone away, and keeps its slot until then.
        let working = tokio::task::spawn_blocking(move || {
            let done = work();
            drop(slot);
            done
        });
        working.await.map_err(|_| StoreError::Stopped)
    }
}
