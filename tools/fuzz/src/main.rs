//! The fuzzer: feeds coverage-guided input to one of the targets in this library or a crate's `fuzzing` module.
//! `scripts/fuzz` builds it with coverage instrumentation and runs it.
//!
//! - `PINTLE_FUZZ`: the target; `list` prints all names. `planted` is not a target: it checks that the simulation of
//!   whole members finds the bugs that this build can plant into itself. `planted=NAME` checks one bug.
//! - `PINTLE_FUZZ_SEEDS`: a directory into which the target's seed inputs are written before the run.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use pintle_fuzz::Target;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("PINTLE_FUZZ").unwrap_or_default();
    let all = || {
        let targets = pintle_raft::fuzzing::TARGETS.into_iter().chain(pintle_store::fuzzing::TARGETS);
        let targets = targets.chain(pintle_dataplane::ingress::fuzzing::TARGETS);
        targets.chain(pintle_cel::fuzzing::TARGETS).chain(pintle_crd::fuzzing::TARGETS).chain(pintle_fuzz::TARGETS)
    };
    if name == "list" {
        all().for_each(|(name, ..)| println!("{name}"));
        std::process::exit(0);
    }
    if let Some(bug) = name.strip_prefix("planted") {
        let found = pintle_jepsen::sim::planted::find_all(bug.strip_prefix('='));
        if let Err(error) = &found {
            eprintln!("{error:#}");
        }
        std::process::exit(i32::from(found.is_err()));
    }
    all().find(|(one, ..)| *one == name).unwrap_or_else(|| {
        eprintln!("PINTLE_FUZZ={name} is no target; PINTLE_FUZZ=list prints them");
        std::process::exit(2)
    })
});

fuzz_target!(
    init: {
        if let Some(dir) = std::env::var_os("PINTLE_FUZZ_SEEDS").map(PathBuf::from) {
            for (seed, number) in (TARGET.2)().iter().zip(0..) {
                std::fs::write(dir.join(format!("seed-{number}")), seed).expect("write a seed");
            }
        }
        LazyLock::force(&TARGET);
    },
    |data: &[u8]| (TARGET.1)(data)
);
