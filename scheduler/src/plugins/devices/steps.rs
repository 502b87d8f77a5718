//! The work budget of a device search. It counts steps instead of time, so that a decision does not depend on the
//! machine's load.

use std::time::Duration;

use super::limits;

/// The reason why a search ended without a result.
#[derive(Debug)]
pub enum Stop {
    /// The node's steps are used up.
    Spent,
    /// The claim is invalid, on every node.
    Failed(String),
}

/// The steps of one cycle.
#[derive(Debug)]
pub struct Steps {
    /// The remaining steps, excluding the current node's share.
    cycle: i64,
    /// The current node's remaining steps; negative after a costly selector.
    node: i64,
    node_max: i64,
    selector_time: Duration,
    /// A selector was compiled or evaluated, so the next cycle has less to do.
    pub has_learned: bool,
}

impl Steps {
    /// No node gets more than `timeout`, unless that is zero.
    pub fn new(timeout: Duration) -> Self {
        let steps = i64::try_from(timeout.as_nanos() / limits::STEP_NANOS).unwrap_or(i64::MAX);
        let node_max = if timeout.is_zero() { i64::MAX } else { steps };
        Self { cycle: limits::CYCLE_STEPS, node: 0, node_max, selector_time: Duration::ZERO, has_learned: false }
    }

    pub fn next_node(&mut self) {
        let left = self.cycle + self.node;
        self.node = (left / 2).max(limits::NODE_STEPS_MIN).min(self.node_max);
        self.cycle = left - self.node;
    }

    /// Pays before the work.
    pub fn take(&mut self, steps: usize) -> Result<(), Stop> {
        self.pay(i64::try_from(steps).unwrap_or(i64::MAX))
    }

    /// Pays before a selector is compiled or evaluated.
    pub fn take_for_selector(&mut self, steps: i64) -> Result<(), Stop> {
        if self.selector_time > limits::SELECTOR_TIME { Err(Stop::Spent) } else { self.pay(steps) }
    }

    /// Pays for what a selector turned out to take.
    pub fn owe(&mut self, steps: i64, time: Duration) {
        self.node -= steps;
        self.selector_time += time;
    }

    fn pay(&mut self, steps: i64) -> Result<(), Stop> {
        if self.node < steps {
            return Err(Stop::Spent);
        }
        self.node -= steps;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_of_the_first_node_stop_exactly_at_half_of_the_cycle() {
        let fits = |count| {
            let mut steps = Steps::new(Duration::ZERO);
            steps.next_node();
            steps.take_for_selector(count).is_ok()
        };
        let most = limits::CYCLE_STEPS / 2;
        assert_eq!([most - 1, most, most + 1].map(fits), [true, true, false]);
    }
}
