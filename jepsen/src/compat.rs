//! Names of earlier releases, kept so that code written against them compiles.

use std::time::Duration;

use crate::history::{Event, Outcome, Request};
use crate::links::Links;
use crate::port::Port;
use crate::recorder::Recorder;

pub mod faults {
    use crate::faults::{Fault, TABLE};

    /// The faults of processes, networks, disks and clocks. [`crate::faults::all`] has the others too.
    pub static FAULTS: [Fault; 26] = *TABLE.first_chunk().expect("the table begins with the released faults");
}

pub mod history {
    pub use crate::history::Response as Answer;
}

pub mod judge {
    pub use crate::evaluation::{Evaluation as Judgement, Expectations, Outcome, duration, evaluate as judge, seconds};
}

pub mod links {
    #[deprecated(note = "renamed to `NetworkConditions`")]
    pub type Weather = crate::links::NetworkConditions;
}

pub mod load {
    use std::time::Duration;

    #[deprecated(note = "renamed to `REQUEST_TIMEOUT`")]
    pub const PATIENCE: Duration = crate::load::REQUEST_TIMEOUT;
}

pub mod nodes {
    #[deprecated(note = "renamed to `Capabilities`")]
    pub type Able = crate::nodes::Capabilities;

    #[deprecated(note = "renamed to `Layout`")]
    pub type Places<'a> = crate::nodes::Layout<'a>;
}

impl Links {
    #[deprecated(note = "renamed to `heal`")]
    pub fn mend(&self) {
        self.heal();
    }
}

impl Recorder {
    #[deprecated(note = "renamed to `send`")]
    pub async fn ask(&self, op: u64, client: &impl Port, member: usize, request: &Request, limit: Duration) -> Outcome {
        self.send(op, client, member, request, limit).await
    }

    #[deprecated(note = "renamed to `record`")]
    pub fn tell(&self, event: Event) {
        self.record(event);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn released_faults_keep_their_names_and_order() {
        let released = "kill-leader terminate-leader pause-leader cut-leader kill-follower deafen-leader mute-leader \
            kill-all move-leader cut-follower bridge flap-leader slow-links roll-members replace-follower storm \
            drop-large-leader cut-power-all cut-power-leader fill-disk-leader hang-disk-leader fail-disk-leader \
            slow-disks split ring jump-clock-leader";
        assert_eq!(crate::faults::FAULTS.map(|fault| fault.name).join(" "), released);
    }
}
