//! Overload protection: limits on in-flight requests, and API Priority and Fairness (APF).
//!
//! Reads, writes and long-running requests each have a pool of permits, and bodies have a byte budget. A request that
//! finds its pool exhausted gets 429. [`shares`] divides permits and bytes among users. Among the requests with a
//! permit, [`fairness`] decides the order by the cluster's FlowSchemas and priority levels.
//!
//! A body is read before its request takes a permit ([`Throttle::bodies`]), so a slow sender holds none. Everything is
//! released when the request or stream ends, for whatever reason.

pub(crate) mod fairness;
mod levels;
mod metrics;
mod schemas;
mod shares;

use std::sync::Arc;

use http::Method;
use pintle_api::status::Status;

use crate::limits;
use crate::protocol::request::Query;
use crate::protocol::response_body;
use crate::types::{RequestInfo, Response, UserInfo};
use fairness::Fairness;
pub use metrics::{Flows, Running};
pub(crate) use schemas::MatchedUids;
pub(crate) use shares::Share;
use shares::Shares;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    Read,
    Mutating,
    /// Watches, followed logs, exec, attach, port-forward, proxies and the agents' gRPC service.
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

/// One in-flight request slot, released on drop.
pub struct Permit(#[expect(dead_code, reason = "held for its drop")] Share);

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

    /// Takes a permit.
    ///
    /// # Errors
    /// 429 with Retry-After if the user has reached their share or the pool is exhausted.
    pub fn enter(&self, class: Class, user: &UserInfo) -> Result<Permit, Status> {
        let permits = match class {
            Class::Read => &self.reading,
            Class::Mutating => &self.mutating,
            Class::LongRunning => &self.long,
        };
        permits.take(user, 1).map(Permit).ok_or_else(too_many)
    }

    /// Charges the minimum cost of a body before it is read. The share grows as data arrives.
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

impl Permit {
    /// Moves the permit into the body of `response`, so that it is released when the body ends.
    pub fn until_end_of(self, response: Response) -> Response {
        response_body::until_end_of(response, self)
    }
}
