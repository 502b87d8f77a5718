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

    /// The format that the released API can write: records only, with the findings in a file beside the history.
    pub const FORMAT: u32 = crate::history::RECORDS_ONLY_FORMAT;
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

pub mod run {
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use anyhow::Result;
    use tokio_util::sync::CancellationToken;

    use crate::conditions::Conditions;
    use crate::evaluation::Expectations;
    use crate::faults::Schedule;
    use crate::guard::Guard;
    use crate::login::Login;
    use crate::run::{Ran, RunConfig, System, execute};

    /// The parameters of a run.
    #[derive(Clone, Debug)]
    pub struct Plan {
        pub system: System,
        pub members: usize,
        /// Milliseconds, as etcd's flags have them.
        pub heartbeat: u64,
        pub election: u64,
        /// How long to inject faults.
        pub time: Duration,
        /// Requests per second, over all clients.
        pub rate: u32,
        pub value_bytes: usize,
        pub seed: u64,
        /// Names of the faults; empty means all that are possible.
        pub faults: Vec<String>,
        /// The command that repeats the run.
        pub command: String,
        /// The user's own client command, which runs alongside.
        pub own: Vec<String>,
    }

    /// Further parameters of a run.
    #[derive(Clone, Default)]
    #[non_exhaustive]
    pub struct Options {
        /// The user that clients of an external store authenticate as.
        pub login: Option<Login>,
        /// Starts a whole cluster with this many nodes, whose servers are the members. Needs root.
        pub nodes: Option<usize>,
        /// The members start with this earlier binary, and the first fault is their upgrade.
        pub previous: Option<PathBuf>,
        /// Leaves out the faults that only pintle's members support, so that etcd can get the same ones.
        pub is_comparison: bool,
        fault_count: Option<usize>,
    }

    impl Options {
        /// Makes a run with the seed of `earlier` inject the same faults, however long they take.
        pub fn repeat_faults_of(&mut self, earlier: &Ran) {
            self.fault_count = Some(earlier.summary.attempted().count());
        }

        /// The order of the faults of a run.
        ///
        /// # Errors
        /// If a fault of the plan does not exist, or is not possible.
        pub fn schedule(&self, plan: &Plan) -> Result<Schedule> {
            self.config(plan).schedule()
        }

        pub(super) fn config(&self, plan: &Plan) -> RunConfig {
            let Plan { system, members, heartbeat, election, time, rate, value_bytes, seed, faults, command, own } =
                plan.clone();
            let Self { login, nodes, previous, is_comparison, fault_count } = self.clone();
            RunConfig {
                system,
                members,
                heartbeat,
                election,
                time,
                fault_count,
                rate,
                value_bytes,
                seed,
                faults,
                command,
                own,
                login,
                nodes,
                previous,
                is_comparison,
                expect: Expectations::default(),
                conditions: Conditions::default(),
            }
        }
    }

    /// Executes a run. It writes the store's history to `history`, and that of the Kubernetes API, if any, beside it.
    /// Ends early but cleanly if `stop` is cancelled.
    ///
    /// # Errors
    /// If the harness itself fails: no ports, no binary, a full disk.
    pub async fn run(
        plan: &Plan,
        history: &Path,
        guard: &Guard,
        stop: CancellationToken,
    ) -> Result<Vec<(Ran, PathBuf)>> {
        run_with(plan, &Options::default(), history, guard, stop).await
    }

    /// Like [`run`], with options.
    ///
    /// # Errors
    /// The same as for [`run`].
    pub async fn run_with(
        plan: &Plan,
        options: &Options,
        history: &Path,
        guard: &Guard,
        stop: CancellationToken,
    ) -> Result<Vec<(Ran, PathBuf)>> {
        execute(&options.config(plan), history, guard, stop).await
    }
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
    use super::*;
    use crate::nodes::Program;
    use crate::run::{Options, Plan, Ran, System};

    #[test]
    fn released_plan_and_options_both_reach_the_run() {
        let plan = Plan {
            system: System::Here { program: Program::pintle("pintle".into()), hosts: false, disks: false },
            members: 3,
            heartbeat: 50,
            election: 250,
            time: Duration::from_secs(60),
            rate: 100,
            value_bytes: 64,
            seed: 7,
            faults: vec!["kill-node".into()],
            command: String::new(),
            own: Vec::new(),
        };
        let mut options = Options::default();
        assert_eq!(options.schedule(&plan).err().expect("no nodes").to_string(), "kill-node needs --nodes");

        options.nodes = Some(2);
        assert_eq!(options.schedule(&plan).expect("a schedule").faults()[0].name, "kill-node");

        options.repeat_faults_of(&Ran::default());
        let config = options.config(&plan);
        assert_eq!((config.heartbeat, config.election, config.fault_count), (50, 250, Some(0)));
    }

    #[test]
    fn released_faults_keep_their_names_and_order() {
        let released = "kill-leader terminate-leader pause-leader cut-leader kill-follower deafen-leader mute-leader \
            kill-all move-leader cut-follower bridge flap-leader slow-links roll-members replace-follower storm \
            drop-large-leader cut-power-all cut-power-leader fill-disk-leader hang-disk-leader fail-disk-leader \
            slow-disks split ring jump-clock-leader";
        assert_eq!(crate::faults::FAULTS.map(|fault| fault.name).join(" "), released);
    }
}
