//! Bounds on requests in work: reads, writes and long-running streams each have places, and bodies have bytes; who finds
//! none is told to retry. Among those who have a place, [`fairness`] says whose turn it is, as the cluster's flow schemas and
//! priority levels want it.
//!
//! A body is read before its request takes a place ([`Throttle::bodies`]), so that a slow sender holds none. Places and
//! bytes are shared alike, by [`shares`]. Always holds: what was taken is given back when its request, or its stream,
//! ends, however it ends.

pub(crate) mod fairness;
mod levels;
mod measure;
mod schemas;
mod shares;

use std::sync::Arc;

use http::Method;
use pintle_api::status::Status;

use crate::held;
use crate::limits;
use crate::request::Query;
use crate::terms::{RequestInfo, Response, UserInfo};
use fairness::Fairness;
pub use measure::Flows;
pub(crate) use schemas::Marks;
pub(crate) use shares::Share;
use shares::Shares;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    Read,
    Mutating,
    /// Watches, logs that are followed, exec and its kin, proxies, the agents' gRPC service.
    LongRunning,
}

impl Class {
    pub fn of(info: &RequestInfo, query: &Query, method: &Method) -> Self {
        let streams = match info.subresource.as_str() {
            "exec" | "attach" | "portforward" | "proxy" => true,
            "log" => query.flag("follow"),
            _ => false,
        };
        if info.verb == "watch" || streams || (!info.is_resource && info.path.starts_with("/pintle.node.v1.Node/")) {
            return Self::LongRunning;
        }
        if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) { Self::Read } else { Self::Mutating }
    }
}

pub struct Throttle {
    reading: Arc<Shares>,
    mutating: Arc<Shares>,
    long: Arc<Shares>,
    bodies: Arc<Shares>,
    pub(crate) fairness: Fairness,
}

/// A place that is held.
pub struct Place(#[expect(dead_code, reason = "held for its drop")] Share);

impl Throttle {
    pub fn new(flows: Flows) -> Self {
        let shares = |count| Arc::new(Shares::new(count, count / limits::NODES_PART));
        Self {
            reading: shares(limits::READING),
            mutating: shares(limits::MUTATING),
            long: shares(limits::LONG_RUNNING),
            bodies: shares(limits::BODIES_BYTES),
            fairness: Fairness::new(flows),
        }
    }

    /// Takes a place.
    ///
    /// # Errors
    /// 429 with Retry-After when the user has their share or all are taken.
    pub fn enter(&self, class: Class, user: &UserInfo) -> Result<Place, Status> {
        let places = match class {
            Class::Read => &self.reading,
            Class::Mutating => &self.mutating,
            Class::LongRunning => &self.long,
        };
        places.take(user, 1).map(Place).ok_or_else(too_many)
    }

    /// Takes the bytes that a body costs before any of it has come. Grows with what comes.
    ///
    /// # Errors
    /// As [`Throttle::enter`].
    pub(crate) fn body(&self, user: &UserInfo) -> Result<Share, Status> {
        self.bodies.take(user, limits::BODY_COST).ok_or_else(too_many)
    }
}

pub(crate) fn too_many() -> Status {
    Status::too_many_requests("too many requests, please try again later", 1)
}

impl Place {
    /// Moves the place into the body of `response`, to be given back when that ends.
    pub fn until_end_of(self, response: Response) -> Response {
        held::until_end_of(response, self)
    }
}
