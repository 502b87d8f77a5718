//! The components of this process that cannot do their job, for its readiness checks and alerts.

use parking_lot::Mutex;

/// The component and cause of each live [`Outage`].
static CURRENT: Mutex<Vec<(&'static str, String)>> = Mutex::new(Vec::new());

/// Internal. Marks a component as failing until it is dropped.
#[must_use]
pub struct Outage((&'static str, String));

impl Outage {
    /// The components on which a server's readiness depends.
    pub const CONTROLLERS: &'static str = "controllers";
    pub const SCHEDULER: &'static str = "scheduler";
    pub const INFORMERS: &'static str = "informers";

    /// `cause` appears in an alert, so it must not change while the problem lasts.
    pub fn begin(component: &'static str, cause: String) -> Self {
        CURRENT.lock().push((component, cause.clone()));
        Self((component, cause))
    }

    /// The component and cause of every current outage.
    pub fn all() -> Vec<(&'static str, String)> {
        CURRENT.lock().clone()
    }

    /// The causes of the current outages of `component`.
    pub fn of(component: &str) -> Vec<String> {
        Self::all().into_iter().filter(|(name, _)| *name == component).map(|(_, cause)| cause).collect()
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        let mut current = CURRENT.lock();
        if let Some(position) = current.iter().position(|entry| *entry == self.0) {
            current.remove(position);
        }
    }
}
