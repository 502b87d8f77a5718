//! The lasting conditions of a simulation.

use std::time::Duration;

use pintle_harness::conditions::Conditions;
use pintle_raft::simulated::Dice;

use super::cluster::Cluster;

/// From a fast SSD to an SD card, and from one rack to two continents.
const SYNC_MILLIS: [u64; 8] = [0, 0, 10, 30, 30, 100, 250, 700];
const ROUND_TRIP_MILLIS: [u64; 6] = [0, 0, 10, 60, 130, 250];
const JITTER_MILLIS: [u64; 4] = [0, 0, 5, 20];
const LOST_PER_THOUSAND: [u32; 4] = [0, 0, 2, 10];
const LOOKUP_MILLIS: [u64; 4] = [0, 0, 1000, 3000];
const CPU_PER_THOUSAND: [Option<u32>; 4] = [None, None, Some(250), Some(50)];

/// The conditions of a seed. Half of all seeds have none: fast members go through more states in the same time.
pub(super) fn draw(seed: u64) -> Conditions {
    let mut dice = Dice::new(seed, 4);
    if dice.chance(500) {
        return Conditions::default();
    }

    Conditions {
        sync: Duration::from_millis(choose(&mut dice, &SYNC_MILLIS)),
        round_trip: Duration::from_millis(choose(&mut dice, &ROUND_TRIP_MILLIS)),
        jitter: Duration::from_millis(choose(&mut dice, &JITTER_MILLIS)),
        lost_per_thousand: choose(&mut dice, &LOST_PER_THOUSAND),
        lookup: Duration::from_millis(choose(&mut dice, &LOOKUP_MILLIS)),
        cpu_per_thousand: choose(&mut dice, &CPU_PER_THOUSAND),
    }
}

fn choose<T: Copy>(dice: &mut Dice, values: &[T]) -> T {
    values[dice.below(values.len() as u64) as usize]
}

pub(super) fn impose(conditions: Conditions, cluster: &Cluster) {
    cluster.net.set_conditions(conditions.round_trip, conditions.jitter, conditions.lost_per_thousand.into());
    cluster.net.set_lookup_time(conditions.lookup);
    if let Some(share) = conditions.cpu_per_thousand {
        cluster.net.set_cpu_share(share);
    }
    for member in 0..cluster.count() {
        cluster.disk(member).set_delay(conditions.sync);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_cover_fast_and_very_slow_hardware() {
        let drawn: Vec<Conditions> = (0..1000).map(draw).collect();
        assert!((400..600).contains(&drawn.iter().filter(|conditions| conditions.is_none()).count()));
        assert!(drawn.iter().any(|conditions| conditions.to_string().starts_with("sync=700ms,rtt=250ms")));
    }
}
