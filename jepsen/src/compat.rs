//! Names of earlier releases, kept so that code written against them compiles.

use std::time::Duration;

use crate::history::{Event, Outcome, Request};
use crate::links::Links;
use crate::port::Port;
use crate::recorder::Recorder;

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
