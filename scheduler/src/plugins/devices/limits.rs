//! Bounds on the work for devices, each with its reason. Those marked "upstream" are part of the API.

use std::time::Duration;

/// Devices in the allocation of one claim. Upstream.
pub const CLAIM_DEVICES: usize = 32;

/// Entries of a claim's `reservedFor`. Upstream.
pub const CONSUMERS: usize = 256;

/// Entries of a `firstAvailable` list, and the score of its first. Upstream.
pub const CHOICES: usize = 8;

/// Constraints of one claim, and selectors of one request or class. Upstream.
pub const RULES: usize = 32;

/// Length of one selector. Upstream.
pub const SELECTOR_BYTES: usize = 10 * 1024;

/// Claims, requests and devices of one pod, each: the search recurses once for each request and device.
pub const POD_DEVICES: usize = 256;

/// Selectors of all requests of one pod, with those of their classes: they are hashed in every cycle.
pub const POD_SELECTOR_BYTES: usize = 1024 * 1024;

/// Most selector lists that stay compiled, and their total text size. A cluster has a few for each kind of workload.
pub const SELECTOR_LISTS: usize = 1024;
pub const SELECTOR_CACHE_BYTES: usize = 4 * 1024 * 1024;
/// Estimated memory of their compiled programs: some 250 ordinary regular expressions, or three of the largest.
pub const SELECTOR_COMPILED_BYTES: usize = 64 * 1024 * 1024;

/// Most selector lists whose results one device group caches, at 32 bytes each.
pub const CACHED_RESULTS: usize = 64;

/// About how long a step of the search takes. It turns `filterTimeout` into steps.
pub const STEP_NANOS: u128 = 30;

/// Steps of one cycle over all nodes. A node gets half of what is left, so that a hard one leaves some to the others.
pub const CYCLE_STEPS: i64 = 1_000_000;

/// Steps that a node gets when the cycle's are used up: enough for a few devices with cached results, too few to
/// evaluate a selector.
pub const NODE_STEPS_MIN: i64 = 64;

/// The cost of selectors in steps: per evaluation, per device attribute, per unit of CEL cost, and per byte to compile.
pub const EVALUATION_STEPS: i64 = 70;
pub const ATTRIBUTE_STEPS: i64 = 8;
pub const COST_STEPS: i64 = 3;
pub const COMPILE_STEPS: i64 = 50;

/// Time for the selectors of one cycle. It stops those whose work CEL's cost does not show.
pub const SELECTOR_TIME: Duration = Duration::from_millis(200);

/// Length of a reason: it is copied for each node, and a selector's error may quote the selector.
pub const REASON_BYTES: usize = 512;

/// How long devices stay taken for a pod whose cycle was dropped without Unreserve, or after a write without a
/// response. The API server ends a request within this time.
pub const FLIGHT_TIME: Duration = Duration::from_secs(60);

/// Minimum time between two sweeps for such devices.
pub const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// Writes to one claim for one pod. Two are needed; the others are for conflicts with drivers and the controller.
pub const WRITES: usize = 8;

/// Most slices of a pool that is rebuilt at every change. A larger pool waits for the next search, because its slices
/// change together.
pub const EAGER_SLICES: usize = 4;
