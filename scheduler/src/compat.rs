//! Names of earlier releases, kept so that code written against them compiles.

use k8s_openapi::api::core::v1::Pod;

use crate::cycle::Verdict;
use crate::framework::Rejection;
use crate::state::{AffinityTerm, Counts, PodIndex, PodInfo, Simulation, Snapshot, TermKind};
use crate::trial::Trial;

impl Trial {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `evaluate`")]
    pub fn judge(&mut self, pod: Pod) -> Result<Vec<Verdict>, (&'static str, Rejection)> {
        self.evaluate(pod)
    }
}

impl Snapshot {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `index_of`")]
    pub fn place_of(&self, name: &str) -> Option<usize> {
        self.index_of(name)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `simulate`")]
    pub fn in_thought<T>(&mut self, run: impl FnOnce(&mut Simulation<'_>) -> T) -> T {
        self.simulate(run)
    }
}

impl PodIndex {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `terms_matching`")]
    pub fn wishes_about<'a>(
        &'a self,
        pod: &'a PodInfo,
    ) -> impl Iterator<Item = (TermKind, &'a AffinityTerm, &'a Counts)> {
        self.terms_matching(pod)
    }
}

pub mod cycle {
    pub use crate::cycle::evaluate as judge;
}

pub mod gang {
    #[deprecated(note = "renamed to `Assignment`")]
    pub type Seat = crate::cycle::gang::Assignment;
}

pub mod limits {
    #[deprecated(note = "renamed to `TRACKED_NOMINATIONS`")]
    pub const NOTED_PROMISES: usize = crate::limits::TRACKED_NOMINATIONS;
}

pub mod state {
    pub use crate::state::TermKind as Wish;

    #[deprecated(note = "renamed to `Simulation`")]
    pub type Thought<'a> = crate::state::Simulation<'a>;
}
