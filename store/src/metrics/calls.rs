//! Metrics of gRPC calls: number, results, durations, messages, and versions of clients.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry};
use tonic::Code;

use super::registered;
use crate::limits;

/// A method of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    /// Index in [`METHODS`].
    at: usize,
}

impl Call {
    /// The method with this path. `None` for unknown ones, so that clients cannot create metrics with paths of their
    /// own.
    pub fn of(path: &str) -> Option<Self> {
        CALLS.get(path).copied()
    }

    /// Whether the call is expected to return quickly. Locks and elections wait by design.
    pub fn is_quick(self) -> bool {
        METHODS.get(self.at).is_some_and(|method| method.kind == "unary" && method.service.starts_with("etcdserverpb."))
    }

    pub fn name(self) -> &'static str {
        METHODS.get(self.at).map_or("", |method| &method.method)
    }
}

/// The metrics of one method.
struct Counted {
    /// Whether a direction may have more than one message.
    streams: bool,
    started: IntCounter,
    received: IntCounter,
    sent: IntCounter,
    /// Results by code. All counters exist from the start, so that a rate also shows the first error.
    handled: [IntCounter; CODES.len()],
    /// Created by the first call, because most methods are never called.
    duration: OnceLock<Histogram>,
}

/// The metrics of all methods.
pub(crate) struct Calls {
    /// Indexed by [`Call::at`].
    counted: Vec<Counted>,
    durations: HistogramVec,
    versions: Versions,
}

impl Calls {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let vector = |name: &str, help: &str, labels: &[&str]| {
            registered(registry, IntCounterVec::new(Opts::new(name, help), labels)?)
        };
        let call = ["grpc_type", "grpc_service", "grpc_method"];
        let started = vector("grpc_server_started_total", "gRPC calls started.", &call)?;
        let received = vector("grpc_server_msg_received_total", "Messages received.", &call)?;
        let sent = vector("grpc_server_msg_sent_total", "Messages sent.", &call)?;
        let response = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
        let handled = vector("grpc_server_handled_total", "gRPC calls completed, by status code.", &response)?;
        let counted = METHODS.iter().map(|Method { kind, service, method }| {
            let of = |vector: &IntCounterVec| vector.with_label_values(&[*kind, service, method]);
            Counted {
                streams: *kind != "unary",
                started: of(&started),
                received: of(&received),
                sent: of(&sent),
                handled: CODES.map(|(_, code)| handled.with_label_values(&[*kind, service, method, code])),
                duration: OnceLock::new(),
            }
        });
        let durations = HistogramOpts::new("grpc_server_handling_seconds", "Time that unary gRPC calls took.");
        let help = "Requests by client API version.";
        Ok(Self {
            counted: counted.collect(),
            durations: registered(registry, HistogramVec::new(durations, &call)?)?,
            versions: Versions {
                requests: vector("etcd_server_client_requests_total", help, &["type", "client_api_version"])?,
                known: std::array::from_fn(|_| OnceLock::new()),
            },
        })
    }

    /// Records the start of a call from a client of this `version`.
    pub fn started(&self, call: Call, version: &str) {
        if let Some(counted) = self.counted.get(call.at) {
            counted.started.inc();
            self.versions.count(counted.streams, version);
        }
    }

    pub fn received(&self, call: Call, messages: u64) {
        self.counted.get(call.at).into_iter().for_each(|counted| counted.received.inc_by(messages));
    }

    pub fn sent(&self, call: Call, messages: u64) {
        self.counted.get(call.at).into_iter().for_each(|counted| counted.sent.inc_by(messages));
    }

    /// Records the duration of a [quick](Call::is_quick) call. The others would raise etcd's alert for slow requests.
    pub fn took(&self, call: Call, duration: Duration) {
        let (Some(counted), Some(method)) = (self.counted.get(call.at), METHODS.get(call.at)) else { return };
        let labels = [method.kind, method.service.as_str(), method.method.as_str()];
        counted.duration.get_or_init(|| self.durations.with_label_values(&labels)).observe(duration.as_secs_f64());
    }

    pub fn handled(&self, call: Call, code: Code) {
        let at = CODES.iter().position(|(known, _)| *known == code);
        let counter = at.and_then(|at| self.counted.get(call.at)?.handled.get(at));
        counter.into_iter().for_each(IntCounter::inc);
    }
}

/// Requests by the version that clients state. Only the first few versions get their own counters, so that clients
/// cannot create metrics without end.
struct Versions {
    requests: IntCounterVec,
    known: [OnceLock<Version>; limits::CLIENT_VERSIONS],
}

struct Version {
    name: String,
    unary: IntCounter,
    stream: IntCounter,
}

impl Versions {
    fn count(&self, streams: bool, version: &str) {
        let named = |name: &str| {
            let of = |kind| self.requests.with_label_values(&[kind, name]);
            Version { name: name.to_owned(), unary: of("unary"), stream: of("stream") }
        };
        let short = version.len() <= limits::CLIENT_VERSION_BYTES;
        let mut slots = self.known.iter().filter(|_| short).map(|slot| slot.get_or_init(|| named(version)));
        match slots.find(|known| known.name == version) {
            Some(known) => if streams { &known.stream } else { &known.unary }.inc(),
            None => self.requests.with_label_values(&[if streams { "stream" } else { "unary" }, "others"]).inc(),
        }
    }
}

struct Method {
    kind: &'static str,
    service: String,
    method: String,
}

/// Every method of the protocol.
static METHODS: LazyLock<Vec<Method>> = LazyLock::new(|| {
    let Ok(pool) = prost_reflect::DescriptorPool::decode(pintle_proto::ETCD_DESCRIPTORS) else { return Vec::new() };
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    methods
        .map(|method| {
            let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                (false, false) => "unary",
                (true, false) => "client_stream",
                (false, true) => "server_stream",
                (true, true) => "bidi_stream",
            };
            let service = method.parent_service().full_name().to_owned();
            Method { kind, service, method: method.name().to_owned() }
        })
        .collect()
});

static CALLS: LazyLock<HashMap<String, Call>> = LazyLock::new(|| {
    let path = |(at, Method { service, method, .. }): (usize, &Method)| (format!("/{service}/{method}"), Call { at });
    METHODS.iter().enumerate().map(path).collect()
});

/// Names of codes as gRPC's Go library prints them.
const CODES: [(Code, &str); 17] = [
    (Code::Ok, "OK"),
    (Code::Cancelled, "Canceled"),
    (Code::Unknown, "Unknown"),
    (Code::InvalidArgument, "InvalidArgument"),
    (Code::DeadlineExceeded, "DeadlineExceeded"),
    (Code::NotFound, "NotFound"),
    (Code::AlreadyExists, "AlreadyExists"),
    (Code::PermissionDenied, "PermissionDenied"),
    (Code::ResourceExhausted, "ResourceExhausted"),
    (Code::FailedPrecondition, "FailedPrecondition"),
    (Code::Aborted, "Aborted"),
    (Code::OutOfRange, "OutOfRange"),
    (Code::Unimplemented, "Unimplemented"),
    (Code::Internal, "Internal"),
    (Code::Unavailable, "Unavailable"),
    (Code::DataLoss, "DataLoss"),
    (Code::Unauthenticated, "Unauthenticated"),
];

pub(crate) fn code_name(code: Code) -> &'static str {
    CODES.iter().find(|(known, _)| *known == code).map_or("Unknown", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_inflate_label_cardinality() {
        let registry = Registry::new();
        let calls = Calls::new(&registry).unwrap();
        let put = Call::of("/etcdserverpb.KV/Put").unwrap();
        let exposition = || {
            let families = registry.gather();
            let family = families.iter().find(|family| family.name() == "etcd_server_client_requests_total").unwrap();
            family.get_metric().to_vec()
        };
        for _ in 0..2 {
            for number in 0..1000 {
                calls.started(put, &format!("3.5.{number}"));
            }
            calls.started(put, &"3".repeat(1000));
        }
        let counted: f64 = exposition().iter().map(|metric| metric.get_counter().get_value()).sum();
        assert_eq!((counted, exposition().len()), (2002.0, 2 * limits::CLIENT_VERSIONS + 1));
    }
}
