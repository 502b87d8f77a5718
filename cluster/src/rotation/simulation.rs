//! Servers, nodes and two concurrent commands, with crashes, joins, delayed writes and lost responses.
//!
//! The store is a list of views, which each server applies at its own pace. A key is its id. A request has the same
//! effect on whichever server coordinates it, so a change of leader shows only as a lost write or response.

use pintle_common::admin_api::{RotationState, RotationStep};
use pintle_raft::Peer;

use super::plan::{self, Conclusion, Node, Request, Selection, Step, Work};
use crate::simulation::{for_each_seed, one_in, pick};
use crate::view::{KeyState, Phase, Rotation, RotationKind, View};

const FIRST_KEY: &str = "first";
const OBJECTS: usize = 3;

#[derive(Clone)]
struct Keyring {
    serial: u64,
    /// The accepted keys; the first one signs or encrypts.
    keys: Vec<String>,
}

impl Keyring {
    fn apply(&mut self, rotation: &Rotation) {
        if self.serial >= rotation.serial {
            return;
        }

        self.serial = rotation.serial;
        if rotation.phase == Phase::Add {
            self.keys.push(rotation.id.clone());
            return;
        }

        self.keys.sort_by_key(|key| *key != rotation.id);
        assert_eq!(self.keys[0], rotation.id, "a server has missed the phase that carries the key");
        if rotation.phase == Phase::Retire {
            self.keys.truncate(1);
        }
    }
}

struct Server {
    files: Keyring,
    /// The serial of the keys in its last backup.
    backed_up: u64,
    /// The position in the history of the last view that it has applied.
    applied: usize,
    process: Option<Process>,
}

struct Process {
    active: Keyring,
    state: KeyState,
    /// The phase that it is applying.
    applying: Option<Rotation>,
}

struct Agent {
    node: Node,
    /// The key that has signed its credentials.
    key: String,
}

/// One run of `pintle rotate`.
struct Command {
    request: Request,
    /// A write that its coordinator has decided on, and not made yet.
    write: Option<Write>,
}

struct Write {
    rotation: Rotation,
    expected_revision: i64,
}

struct Cluster {
    kind: RotationKind,
    history: Vec<View>,
    servers: Vec<Server>,
    agents: Vec<Agent>,
    /// The key of each stored object: a Secret that is encrypted with it, or holds a token of it.
    objects: [String; OBJECTS],
    commands: [Option<Command>; 2],
    /// The rotations for which a command has waited out its grace period.
    retirable: Vec<String>,
    has_faults: bool,
}

impl Cluster {
    fn new(kind: RotationKind) -> Self {
        let files = Keyring { serial: 0, keys: vec![FIRST_KEY.to_owned()] };
        let server = |_| Server { files: files.clone(), backed_up: 0, applied: 0, process: None };
        let agent = |at| Agent { node: Node { name: format!("w{at}"), ..Node::default() }, key: FIRST_KEY.to_owned() };
        Self {
            kind,
            history: vec![View::default()],
            servers: (0..3).map(server).collect(),
            agents: (0..2).map(agent).collect(),
            objects: std::array::from_fn(|_| FIRST_KEY.to_owned()),
            commands: [None, None],
            retirable: Vec::new(),
            has_faults: true,
        }
    }

    fn latest(&self) -> &View {
        &self.history[self.history.len() - 1]
    }

    fn fails(&self, times: u64) -> bool {
        self.has_faults && one_in(times)
    }

    /// The key with which a random server signs or encrypts; `None` if it is down.
    fn signing_key(&self) -> Option<String> {
        let process = self.servers[pick(self.servers.len())].process.as_ref()?;
        Some(process.active.keys[0].clone())
    }

    fn step(&mut self) {
        match pick(8) {
            0 => self.step_agent(pick(self.agents.len())),
            1 | 2 => self.step_command(pick(self.commands.len())),
            _ => self.step_server(pick(self.servers.len())),
        }

        if self.servers.len() < 5 && self.fails(400) {
            let files = self.servers[pick(self.servers.len())].files.clone();
            self.servers.push(Server { backed_up: files.serial, files, applied: 0, process: None });
        }
        self.check();
    }

    fn step_server(&mut self, at: usize) {
        let id = at as u64;
        let crashes = self.fails(20);
        let newest = self.history.len() - 1;
        let server = &mut self.servers[at];
        if crashes {
            server.process = None;
            return;
        }
        let Some(process) = &mut server.process else {
            let acknowledged = plan::acknowledged_at_start(&self.history[newest], id, server.files.serial);
            let state = KeyState { serial: acknowledged, recipient: pintle_base::rng::uuid(), ..KeyState::default() };
            server.process = Some(Process { active: server.files.clone(), state, applying: None });
            server.applied = newest;
            return;
        };

        let view = &self.history[server.applied];
        let recorded = view.servers.get(&id).map(|record| &record.keys);
        match pick(3) {
            0 => server.applied += pick(newest - server.applied + 1),
            1 if recorded != Some(&process.state) => {
                let mut view = self.history[newest].clone();
                view.servers.entry(id).or_default().keys = process.state.clone();
                self.history.push(view);
                server.applied = newest + 1;
            }
            _ => server.follow(view),
        }
    }

    fn step_agent(&mut self, at: usize) {
        let key = self.signing_key();
        let can_renew = !self.fails(5);
        let agent = &mut self.agents[at];
        agent.node.can_renew = can_renew;

        if let Some(key) = key
            && can_renew
            && agent.node.requested != agent.node.completed
        {
            agent.key = key;
            agent.node.completed.clone_from(&agent.node.requested);
        }
    }

    fn step_command(&mut self, at: usize) {
        let Some(mut command) = self.commands[at].take() else {
            if self.fails(10) {
                self.start_command(at);
            }
            return;
        };

        let response = match command.write.take() {
            Some(write) => self.store(write),
            None => self.coordinate(&mut command),
        };

        let is_lost = self.fails(10);
        if let Some(state) = response
            && !is_lost
        {
            plan::follow_up(&mut command.request, &state);
            if state.step == RotationStep::Finished {
                return;
            }
            if state.is_ready_to_retire {
                command.request.may_retire = true;
                self.retirable.push(state.id);
            }
        }

        let is_interrupted = self.fails(50);
        if !is_interrupted {
            self.commands[at] = Some(command);
        }
    }

    fn start_command(&mut self, at: usize) {
        let drop_old = self.kind == RotationKind::EncryptionKey && one_in(2);
        let request = Request { drop_old, ..Request::new(self.kind) };
        self.commands[at] = Some(Command { request, write: None });
    }

    /// Serves a request up to its write, if it has one. Otherwise returns the response.
    fn coordinate(&mut self, command: &mut Command) -> Option<RotationState> {
        let server = &self.servers[pick(self.servers.len())];
        let own_serial = server.process.as_ref()?.active.serial;
        let view = self.latest().clone();
        let members: Vec<Peer> = (0..self.servers.len() as u64).map(|id| Peer { id, ..Peer::default() }).collect();

        // The server changes only its own copy of the request.
        let mut request = command.request.clone();
        let first_phase = Rotation {
            kind: self.kind,
            id: format!("{:016x}", pintle_base::rng::u64()),
            phase: Phase::Add,
            serial: plan::first_serial(&view, own_serial),
            sealed: view.servers.values().map(|record| record.keys.recipient.as_str()).collect(),
            is_finished: false,
        };
        let next = match plan::select(&view, &mut request).expect("all commands rotate the same kind") {
            Selection::Finished(state) => return Some(state),
            Selection::Begin => first_phase,
            Selection::Advance(rotation) => {
                let conclusion = match plan::advance(&view, &members, rotation) {
                    Step::Wait(state) => Conclusion::Respond(state),
                    Step::Store(next) => Conclusion::Store(next),
                    Step::Restart => Conclusion::Store(first_phase),
                    Step::Work(work) => plan::conclude(rotation, self.work(work, rotation, &request)?, &request),
                };
                match conclusion {
                    Conclusion::Respond(state) => return Some(RotationState { id: rotation.id.clone(), ..state }),
                    Conclusion::Store(next) | Conclusion::Finish(next, _) => next,
                }
            }
        };

        command.write = Some(Write { rotation: next, expected_revision: view.rotation_revision });
        None
    }

    /// Returns `None` if the request fails.
    fn work(&mut self, work: Work, rotation: &Rotation, request: &Request) -> Option<RotationState> {
        let mut state = RotationState::default();
        match work {
            Work::Reencrypt => {
                let at: usize = request.cursor.parse().unwrap_or(0);
                self.objects[at] = self.signing_key()?;
                if at + 1 < OBJECTS {
                    state.cursor = (at + 1).to_string();
                }
            }
            Work::DeleteRequests => (),
            Work::ReplaceTokens => {
                let key = self.signing_key()?;
                self.objects.fill(key);
            }
            Work::RenewNodes => {
                let nodes: Vec<Node> = self.agents.iter().map(|agent| agent.node.clone()).collect();
                let renewals = plan::renew_nodes(rotation, &nodes, request.force);
                for agent in &mut self.agents {
                    if renewals.due.iter().any(|node| node.name == agent.node.name) {
                        agent.node.requested.clone_from(&renewals.request);
                    }
                }
                state = renewals.state;
            }
        }
        Some(state)
    }

    /// The compare-and-swap.
    fn store(&mut self, Write { rotation, expected_revision }: Write) -> Option<RotationState> {
        if self.latest().rotation_revision != expected_revision || self.fails(10) {
            return None;
        }

        if rotation.phase == Phase::Retire {
            assert!(self.retirable.contains(&rotation.id), "the old key is retired without a grace period");
        }
        if rotation.is_finished && matches!(self.kind, RotationKind::ServiceAccountKey | RotationKind::EncryptionKey) {
            assert!(self.objects.iter().all(|key| *key == rotation.id), "an object keeps an old key");
        }

        let state = RotationState { id: rotation.id.clone(), ..RotationState::default() };
        let rotation_revision = self.history.len() as i64;
        self.history.push(View { rotation: Some(rotation), rotation_revision, ..self.latest().clone() });
        Some(state)
    }

    fn check(&self) {
        // The files count too, because a restart puts them into effect.
        let active = self.servers.iter().filter_map(|server| Some(&server.process.as_ref()?.active));
        let keyrings = active.chain(self.servers.iter().map(|server| &server.files));
        let is_accepted = |key: &String| keyrings.clone().all(|keyring| keyring.keys.contains(key));

        assert!(keyrings.clone().all(|keyring| is_accepted(&keyring.keys[0])), "a server refuses another's key");
        if self.kind == RotationKind::EncryptionKey {
            assert!(self.objects.iter().all(is_accepted), "a server cannot decrypt an object");
        } else {
            assert!(self.agents.iter().all(|agent| is_accepted(&agent.key)), "a server refuses a node");
        }

        for (id, record) in &self.latest().servers {
            assert!(record.keys.serial <= self.servers[*id as usize].backed_up, "an acknowledged key is in no backup");
        }
    }
}

impl Server {
    /// One step of the follower: the files, the keys in effect, the backup or the acknowledgement.
    fn follow(&mut self, view: &View) {
        let Some(process) = &mut self.process else { return };
        let Some(rotation) = &process.applying else {
            process.applying = plan::phase_to_apply(view, process.state.serial).cloned();
            return;
        };

        if self.files.serial < rotation.serial {
            if rotation.kind == RotationKind::BackupSecret && rotation.phase == Phase::Add {
                if !rotation.sealed.contains(&process.state.recipient) {
                    process.state.missed = Some(rotation.serial);
                    process.applying = None;
                    return;
                }
                process.state.recipient = pintle_base::rng::uuid();
            }
            self.files.apply(rotation);
        } else if process.active.serial < self.files.serial {
            process.active = self.files.clone();
        } else if self.backed_up < self.files.serial {
            self.backed_up = self.files.serial;
        } else {
            process.state.serial = self.files.serial;
            process.applying = None;
        }
    }
}

fn simulate(kind: RotationKind) {
    let mut cluster = Cluster::new(kind);
    for _ in 0..2000 {
        cluster.step();
    }

    cluster.has_faults = false;
    cluster.commands = [None, None];
    cluster.start_command(0);
    let has_finished = (0..20_000).any(|_| {
        cluster.step();
        cluster.commands[0].is_none()
    });
    assert!(has_finished, "the rotation does not finish");

    let rotation = cluster.latest().rotation.as_ref().expect("a rotation");
    for server in &cluster.servers {
        assert_eq!(server.files.keys[0], rotation.id);
        let may_keep_old = matches!(kind, RotationKind::EncryptionKey | RotationKind::BackupSecret);
        assert!(may_keep_old || server.files.keys.len() == 1, "an old key is still accepted");
    }
}

#[test]
fn ca_rotation_locks_out_no_server_or_node_and_finishes() {
    for_each_seed(|| simulate(RotationKind::Ca));
}

#[test]
fn service_account_key_rotation_replaces_all_tokens_and_finishes() {
    for_each_seed(|| simulate(RotationKind::ServiceAccountKey));
}

#[test]
fn backup_secret_reaches_restarted_and_joining_servers() {
    for_each_seed(|| simulate(RotationKind::BackupSecret));
}

#[test]
fn encryption_key_rotation_rewrites_all_objects_and_finishes() {
    for_each_seed(|| simulate(RotationKind::EncryptionKey));
}
