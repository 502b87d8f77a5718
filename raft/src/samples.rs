//! The latest measurements of one duration, such as a sync or a round trip.

use std::time::Duration;

const KEPT: usize = 8;

/// A ring of the latest samples. Slots without a sample count as zero.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Samples {
    values: [Duration; KEPT],
    next: usize,
}

impl Samples {
    pub fn record(&mut self, sample: Duration) {
        self.values[self.next] = sample;
        self.next = (self.next + 1) % KEPT;
    }

    /// The second longest sample, so that one outlier, such as a paused process, changes nothing.
    pub fn estimate(&self) -> Duration {
        let mut sorted = self.values;
        sorted.sort_unstable();
        sorted[KEPT - 2]
    }

    pub fn latest(&self) -> Duration {
        self.values[(self.next + KEPT - 1) % KEPT]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_ignores_one_outlier_and_forgets_old_samples() {
        let mut samples = Samples::default();
        let mut estimate_after = |millis: &[u64]| {
            millis.iter().for_each(|millis| samples.record(Duration::from_millis(*millis)));
            samples.estimate().as_millis()
        };
        assert_eq!(estimate_after(&[2, 3, 5000]), 3);
        assert_eq!(estimate_after(&[250]), 250);
        assert_eq!(estimate_after(&[1; 7]), 1);
    }
}
