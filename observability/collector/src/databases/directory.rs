//! The directory of one kind of data. Each has its own size limit, so that a flood of one kind evicts no other.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use pintle_api::status::Status;

use crate::protocol::Kind;
use crate::storage::not_retained;
use crate::{Options, limits};

type Open<T> = fn(&Path, u64, Duration) -> io::Result<T>;

pub(super) struct Directory<T> {
    pub kind: Kind,
    path: PathBuf,
    bytes: u64,
    age: Duration,
    open: Open<T>,
    database: OnceLock<T>,
    /// When opening last failed. It is locked while the database is being opened.
    failed: Mutex<Option<Instant>>,
}

impl<T> Directory<T> {
    pub fn new(parent: &Path, kind: Kind, options: &Options, open: Open<T>) -> Self {
        let (path, bytes, age) = (parent.join(kind.name()), kind.bytes(options), options.age);
        Self { kind, path, bytes, age, open, database: OnceLock::new(), failed: Mutex::default() }
    }

    pub fn is_retained(&self) -> bool {
        self.bytes > 0
    }

    /// Returns the database, and opens it first if necessary.
    ///
    /// # Errors
    /// 404 if this kind is not retained, and 503 if it cannot be opened.
    pub fn open(&self) -> Result<&T, Status> {
        self.database.get().map_or_else(|| self.open_with(self.failed.lock()), Ok)
    }

    /// As [`Self::open`], but does not wait for long while another call is opening the database.
    pub fn open_soon(&self) -> Result<&T, Status> {
        let open = || self.open_with(self.failed.try_lock_for(limits::START_WAIT).ok_or_else(|| self.unavailable())?);
        self.database.get().map_or_else(open, Ok)
    }

    /// Returns the database if it is open.
    ///
    /// # Errors
    /// 503 if the last attempt to open it has failed.
    pub fn peek(&self) -> Result<Option<&T>, Status> {
        match self.database.get() {
            None if self.failed.try_lock().is_some_and(|failed| failed.is_some()) => Err(self.unavailable()),
            database => Ok(database),
        }
    }

    fn open_with(&self, mut failed: MutexGuard<'_, Option<Instant>>) -> Result<&T, Status> {
        if let Some(database) = self.database.get() {
            return Ok(database);
        }
        if !self.is_retained() {
            return Err(not_retained(self.kind.name()));
        }
        if failed.is_some_and(|at| at.elapsed() < limits::OPEN_RETRY) {
            return Err(self.unavailable());
        }
        match (self.open)(&self.path, self.bytes, self.age) {
            Ok(database) => Ok(self.database.get_or_init(|| database)),
            Err(error) => {
                tracing::error!(%error, directory = %self.path.display(), "cannot open metrics or log storage, will retry");
                *failed = Some(Instant::now());
                Err(self.unavailable())
            }
        }
    }

    fn unavailable(&self) -> Status {
        let name = self.kind.name();
        Status::service_unavailable(format!(
            "this server is still opening its retained {name}; if that lasts, its log says why"
        ))
    }
}
