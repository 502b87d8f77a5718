//! pintle's half of `scripts/bench-scheduler`. The other half, `tests/conformance/scheduler`, runs upstream's scheduler
//! and writes this program's standard input.
//!
//! `equal` evaluates upstream's cases and compares the verdicts; `speed` schedules the pods of one scenario.

mod equal;
mod objects;
mod speed;
mod verdicts;

use std::process::ExitCode;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// As in the product.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let input = std::io::stdin().lock();
    let result = match std::env::args().nth(1).as_deref() {
        Some("equal") => equal::run(input),
        Some("speed") => speed::run(input),
        _ => Err("usage: upstream equal|speed, as scripts/bench-scheduler calls it".into()),
    };
    result.inspect_err(|error| eprintln!("pintle: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
