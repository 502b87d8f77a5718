//! Three servers that are upgraded, rolled back and restarted, while operators and changing leaders confirm.
//!
//! The store is a list of views, which each server applies at its own pace.

use std::sync::Arc;

use pintle_raft as raft;

use super::plan;
use crate::data_dir::{FORMAT, Stamp};
use crate::record;
use crate::simulation::{for_each_seed, one_in, pick};
use crate::view::{ServerRecord, View};

const SERVERS: usize = 3;
const VERSION: &str = "0.2.0";

#[derive(Default)]
struct Server {
    /// `None` while the server is down, or runs the old release, which ignores the shared keys.
    process: Option<Process>,
    /// The position in the history of the last view that it has applied.
    applied: usize,
    /// The position of the newest view that existed while it ran the new release.
    ran_at: Option<usize>,
    has_ever_settled: bool,
    stamped_format: u32,
}

#[derive(Default)]
struct Process {
    own: ServerRecord,
    confirmation: Option<Confirmation>,
}

struct Confirmation {
    probe: String,
    /// The position of the view that first had the probe.
    stored_at: usize,
}

struct Cluster {
    history: Vec<View>,
    servers: [Server; SERVERS],
    members: Vec<raft::Peer>,
    leader: usize,
}

impl Cluster {
    fn new() -> Self {
        let peer = |id| raft::Peer { id, name: format!("s{id}"), ..raft::Peer::default() };
        let members = (0..SERVERS as u64).map(peer).collect();
        Self { history: vec![View::default()], servers: Default::default(), members, leader: 0 }
    }

    fn latest(&self) -> &View {
        &self.history[self.history.len() - 1]
    }

    /// Commits a change through the server `at`, which then has applied it.
    fn put(&mut self, at: usize, change: impl FnOnce(&mut View)) {
        let mut view = self.latest().clone();
        change(&mut view);
        self.history.push(view);
        self.servers[at].applied = self.history.len() - 1;
    }

    fn status(&self, at: usize) -> raft::Status {
        let peers = self.members.iter().map(|peer| raft::PeerStatus { peer: peer.clone(), voter: true });
        let role = if at == self.leader { raft::Role::Leader } else { raft::Role::Follower };
        raft::Status { id: at as u64, role, peers: Arc::new(peers.collect()), ..raft::Status::default() }
    }

    /// Runs one step of one task of a server.
    fn step(&mut self, at: usize) {
        let newest = self.history.len() - 1;
        let view = self.history[self.servers[at].applied].clone();
        let server = &mut self.servers[at];
        let Some(process) = &mut server.process else { return };
        server.ran_at = Some(newest);

        match pick(5) {
            0 => server.applied += pick(newest - server.applied + 1),
            1 => {
                let record = record::compose(&process.own, VERSION, &view);
                if view.servers.get(&(at as u64)) != Some(&record) {
                    self.put(at, |view| drop(view.servers.insert(at as u64, record)));
                }
            }
            2 if one_in(10) => {
                process.own.is_settled = true;
                server.has_ever_settled = true;
            }
            3 if plan::is_confirmed(&view) => {
                if let Some(stamp) =
                    plan::mark(Stamp { format: server.stamped_format, ..Stamp::default() }, view.format)
                {
                    server.stamped_format = stamp.format;
                }
            }
            4 if process.confirmation.is_some() => self.continue_confirmation(at, &view),
            4 => self.confirm_if_due(at, &view),
            _ => (),
        }
    }

    fn confirm_if_due(&mut self, at: usize, view: &View) {
        if plan::should_confirm(view, &self.status(at)) {
            assert!(self.servers.iter().all(|server| server.has_ever_settled), "a server has not run for long enough");
            self.begin_confirmation(at);
        }
    }

    fn begin_confirmation(&mut self, at: usize) {
        if plan::is_confirmed(self.latest()) || self.servers[at].process.is_none() {
            return;
        }

        let stored_at = self.history.len();
        let probe = format!("probe-{stored_at}");
        self.put(at, |view| view.probe.clone_from(&probe));
        if let Some(process) = &mut self.servers[at].process {
            process.confirmation = Some(Confirmation { probe, stored_at });
        }
    }

    fn continue_confirmation(&mut self, at: usize, view: &View) {
        let Some(process) = &mut self.servers[at].process else { return };
        let Some(confirmation) = process.confirmation.take() else { return };
        if !plan::may_raise(view, &self.members, &confirmation.probe) {
            let has_timed_out = one_in(30);
            if !has_timed_out {
                process.confirmation = Some(confirmation);
            }
            return;
        }

        if !plan::is_confirmed(self.latest()) {
            let has_run_since = |server: &Server| server.ran_at >= Some(confirmation.stored_at);
            assert!(self.servers.iter().all(has_run_since), "the format rises on a record from before a rollback");
        }
        self.put(at, |view| view.format = FORMAT);
    }

    fn run_with_faults(&mut self) {
        for _ in 0..600 {
            let at = pick(SERVERS);
            match pick(100) {
                0 => self.servers[at].process = None,
                1..=2 => self.servers[at].process = Some(Process::default()),
                3 => self.leader = at,
                4 => self.begin_confirmation(at),
                _ => self.step(at),
            }

            let is_confirmed = plan::is_confirmed(self.latest());
            let is_marked = self.servers.iter().any(|server| server.stamped_format > 0);
            assert!(is_confirmed || !is_marked, "a data directory refuses a rollback that is still allowed");
            assert_eq!(plan::require_format(self.latest(), FORMAT, "a feature").is_ok(), is_confirmed);
        }
    }
}

#[test]
fn format_rises_only_after_all_servers_run_new_release_and_all_then_mark_it() {
    for_each_seed(|| {
        let mut cluster = Cluster::new();
        cluster.run_with_faults();

        for server in &mut cluster.servers {
            server.process.get_or_insert_default();
        }
        let has_finished = (0..20_000).any(|_| {
            cluster.step(pick(SERVERS));
            cluster.servers.iter().all(|server| server.stamped_format == FORMAT)
        });
        assert!(has_finished, "the upgrade is not confirmed without an operator");
    });
}
