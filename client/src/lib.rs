//! The Kubernetes API client for every component other than the API server (I3); the counterpart of client-go.
//!
//! - [`in_process`] and [`Clients`]: a `kube::Client` over a tower service in the same process, with the fencing of I9.
//! - [`remote`]: one mutually authenticated HTTP/2 connection to one of several servers, for `kube` and for gRPC.
//! - [`reflector`]: shared informers. One list and watch per kind and process, decoded once for all readers.
//! - [`work_queue`], [`leader`], [`lease`], [`events`]: building blocks of the controllers and the scheduler.
//!
//! Always holds: a write through a fenced client carries the Raft term in which it was decided. Nothing here retries a
//! write whose outcome is unknown.

pub mod addresses;
pub mod attachments;
pub mod balancers;
pub mod clients;
mod compat;
pub mod events;
#[doc(hidden)]
pub mod failures;
pub mod ingresses;
pub mod json;
pub mod leader;
pub mod lease;
pub mod limits;
pub mod nodes;
pub mod object;
#[doc(hidden)]
pub mod progress;
pub mod reflector;
pub mod remote;
mod request_metrics;
#[doc(hidden)]
pub mod watchdog;
pub mod work_queue;

pub use clients::{Clients, FENCE_HEADER, in_process};
#[doc(hidden)]
pub use compat::root::*;
pub use events::Recorder;
pub use leader::{LeaderGate, Leadership};
pub use lease::LeaderLease;
pub use object::Key;
pub use pintle_rules::LabelQuery;
#[doc(hidden)]
pub use pintle_rules::pod_view::{self, PodView};
pub use reflector::{Index, ObjectEvent, Reflectors, SharedReflector};
pub use remote::{Connection, remote};
pub use work_queue::WorkQueue;
