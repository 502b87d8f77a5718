//! The scheduler: assigns pods to nodes, like kube-scheduler. Nothing else binds pods.
//!
//! Flow: watch → [`queue`] → [`state`] snapshot → [`cycle`] (pure: filter, score) → assume → bind through the API, in a
//! separate task → the watch confirms. The extension points and their plugins are in [`framework`] and [`plugins`].
//!
//! Invariants: the queue and cache are warm on every server, but only the leader schedules, and every binding carries
//! its term (I9). A pod is assumed on its node before the next cycle starts, so nodes are not overcommitted.

mod compat;
pub mod config;
pub mod cycle;
mod driver;
pub mod extenders;
mod field;
pub mod framework;
mod intake;
pub mod limits;
mod metrics;
mod options;
pub mod plugins;
pub mod published;
pub mod queue;
mod requests;
pub mod state;
pub mod trial;

use pintle_base::task;
use pintle_client::{Clients, LeaderGate, Recorder, Reflectors};
use pintle_kinds as _;

use crate::config::Configuration;
use crate::framework::Sources;
pub use crate::options::Options;

/// Starts the scheduler in `group`; it schedules while `gate` is open.
///
/// `clients` reaches the API as the scheduler's identity; `reflectors` are shared with the controllers.
///
/// # Errors
/// If the configuration is invalid.
pub fn run(
    clients: Clients,
    reflectors: Reflectors,
    gate: LeaderGate,
    options: &Options,
    group: &task::Group,
) -> Result<(), String> {
    let reflectors = reflectors.scoped();
    let (group, sources) = (group.essential_child("scheduler"), Sources::new(&reflectors));
    let configuration = options.configuration.clone();
    let configuration = configuration.unwrap_or_else(|| Configuration::default().named(&options.scheduler_name));
    let (profiles, backoff) = configuration.profiles(&sources)?;
    let recorders =
        profiles.all().iter().map(|one| Recorder::start(clients.unfenced(), &one.scheduler_name, "", &group));
    let (recorders, shared) = (recorders.collect(), intake::Shared::new(profiles, backoff));
    intake::connect(&sources, &shared);
    let driver = driver::Driver::new(clients, reflectors, recorders, shared, options);
    group.spawn("scheduler", driver.run(gate, group.token()));
    Ok(())
}
