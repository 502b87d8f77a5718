//! A reloadable value: every use fetches the current version.

use std::fmt;
use std::sync::Arc;

/// The source of the current value. Cheap to clone; all clones return the same values.
pub struct Current<T>(Arc<dyn Fn() -> Arc<T> + Send + Sync>);

impl<T> Current<T> {
    /// `source` is called for each use and must not block for long.
    pub fn new(source: impl Fn() -> Arc<T> + Send + Sync + 'static) -> Self {
        Self(Arc::new(source))
    }

    pub fn get(&self) -> Arc<T> {
        (self.0)()
    }
}

/// A constant value.
impl<T: Send + Sync + 'static> From<Arc<T>> for Current<T> {
    fn from(value: Arc<T>) -> Self {
        Self::new(move || Arc::clone(&value))
    }
}

impl<T> Clone for Current<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Current<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Current")
    }
}
