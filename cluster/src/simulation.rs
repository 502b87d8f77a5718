//! What the simulations of the protocols share.

use pintle_base::rng;

const SEEDS: u64 = 40;

/// Runs `simulate` once for each seed, and names the seed that fails.
pub(crate) fn for_each_seed(simulate: fn()) {
    for seed in 0..SEEDS {
        rng::seed(seed);
        assert!(std::panic::catch_unwind(simulate).is_ok(), "the simulation fails with seed {seed}");
    }
}

/// A random index into `length` items.
pub(crate) fn pick(length: usize) -> usize {
    rng::below(length as u64) as usize
}

/// True once in `times` calls, on average.
pub(crate) fn one_in(times: u64) -> bool {
    rng::below(times) == 0
}
