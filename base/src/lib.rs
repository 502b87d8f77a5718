//! Domain-independent utilities: clocks, randomness, named task groups, backoff, fair queueing, error chains, reloadable
//! values, percentiles, logging, thread priorities, free ports, file descriptor counts, RocksDB file checks, text
//! files, crash-safe files, Go's durations, and planted bugs for tests. Lowest layer (L0): imports no other pintle
//! crate.
//!
//! I12: time, randomness and spawning go through this crate, so that the same code runs from a seed under tokio's
//! paused clock.

pub mod backoff;
#[doc(hidden)]
pub mod build;
pub mod clock;
#[doc(hidden)]
pub mod closable;
pub mod current;
pub mod dbfiles;
pub mod durable;
pub mod error;
pub mod fair;
pub mod files;
pub mod go_duration;
#[doc(hidden)]
pub mod go_unicode;
pub mod liveness;
#[doc(hidden)]
pub mod memory;
pub mod planted;
pub mod ports;
pub mod priority;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod regex_size;
pub mod rng;
pub mod sample;
pub mod task;
pub mod telemetry;
pub mod testing;
pub mod text;
