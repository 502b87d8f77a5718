//! Random faults on three servers with a real bucket, each followed by a restore to a random moment, which must equal
//! a model. Every case continues on the cluster that the one before has restored.
//!
//! `PINTLE_RESTORES` is the number of cases; `make operations` sets 20. `PINTLE_RESTORE_SEED` chooses other ones.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use pintle_base::rng;
use pintle_base::testing::skip;
use serde_json::Value;

use crate::operations::seaweed::{self, Seaweed};
use crate::operations::servers::Servers;

const MAX_AGE: SignedDuration = SignedDuration::from_secs(10);
const EVENTS: usize = 10;

#[derive(Clone, Debug, Default, PartialEq)]
struct State {
    config_maps: BTreeSet<String>,
    /// The value of a Secret, which is encrypted once a key was rotated.
    password: String,
}

/// A state, and the time in which it was committed.
#[derive(Debug)]
struct Write {
    sent: Timestamp,
    acknowledged: Timestamp,
    state: State,
}

struct Model<'a> {
    servers: &'a Servers,
    bucket: &'a Seaweed<'a>,
    writes: Vec<Write>,
    stopped: Option<char>,
    is_bucket_up: bool,
    damaged: Vec<String>,
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

fn pick<T: Clone>(items: &[T]) -> T {
    items[rng::below(items.len() as u64) as usize].clone()
}

#[test]
fn restores_from_a_bucket_equal_the_model() {
    if !Seaweed::is_installed() {
        return skip(seaweed::MISSING);
    }
    let servers = Servers::new();
    let bucket = Seaweed::new(&servers);
    bucket.start();
    servers.init("abc", &format!("backup: {{{}}}", bucket.setting()));
    servers.start("abc");
    servers.write("secret", &servers.at('a', "backup secret").ok());

    rng::seed(number("PINTLE_RESTORE_SEED", 1));
    let mut model = Model {
        servers: &servers,
        bucket: &bucket,
        writes: Vec::new(),
        stopped: None,
        is_bucket_up: true,
        damaged: Vec::new(),
    };
    model.change_password(State::default());
    for case in 0..number("PINTLE_RESTORES", 2) {
        for _ in 0..EVENTS {
            model.write();
            model.inject_fault();
        }
        model.write();
        println!("case {case}: {}", model.restore());
    }
}

impl Model<'_> {
    fn running(&self) -> Vec<char> {
        "abc".chars().filter(|name| Some(*name) != self.stopped).collect()
    }

    fn write(&mut self) {
        let mut state = self.writes.last().expect("a write").state.clone();
        let name = format!("map-{}", rng::below(5));
        let server = pick(&self.running());
        let sent = Timestamp::now();

        if rng::below(3) == 0 {
            return self.change_password(state);
        } else if state.config_maps.insert(name.clone()) {
            self.servers.create(server, &name);
        } else {
            state.config_maps.remove(&name);
            let line = format!("delete configmap {name} --ignore-not-found --request-timeout 5s");
            self.servers.until("a write succeeds", || self.servers.kubectl(server, &line).code == 0);
        }
        self.writes.push(Write { sent, acknowledged: Timestamp::now(), state });
    }

    fn change_password(&mut self, state: State) {
        let password = format!("password-{}", self.writes.len());
        let sent = Timestamp::now();
        let secret =
            format!("{{apiVersion: v1, kind: Secret, metadata: {{name: db}}, stringData: {{it: {password}}}}}");
        self.servers.apply(pick(&self.running()), &format!("---\n{secret}"));
        self.writes.push(Write { sent, acknowledged: Timestamp::now(), state: State { password, ..state } });
    }

    fn inject_fault(&mut self) {
        let servers = self.servers;
        match (rng::below(12), self.stopped) {
            (0..=2, Some(_)) => self.start_stopped(),
            (0, None) => {
                let leader = servers.names('a', "leader").chars().next().unwrap_or('a');
                servers.kill(&leader.to_string());
                self.stopped = Some(leader);
            }
            (1, None) => {
                let name = pick(&self.running());
                servers.stop(&name.to_string());
                self.stopped = Some(name);
            }
            (3, _) if self.is_bucket_up => {
                self.bucket.stop();
                self.is_bucket_up = false;
            }
            (3..=5, _) if !self.is_bucket_up => self.start_bucket(),
            (4, _) => self.damage_file(),
            (5, None) => self.rehearse(),
            (6, None) => {
                servers.until("a key is rotated", || servers.at('a', "rotate encryption-key").code == 0);
            }
            // It fails while the bucket is down, and is uploaded later.
            (7, _) => drop(servers.at(pick(&self.running()), "backup save")),
            // Time must pass between the writes, or every state would be within the tolerance of every moment.
            _ => std::thread::park_timeout(Duration::from_millis(rng::below(6000))),
        }
    }

    fn start_stopped(&mut self) {
        if let Some(name) = self.stopped.take() {
            self.servers.start(&name.to_string());
        }
    }

    fn start_bucket(&mut self) {
        if !std::mem::replace(&mut self.is_bucket_up, true) {
            self.bucket.start();
        }
    }

    /// Only those of the servers b and c, so that each history keeps a backup.
    fn damage_file(&mut self) {
        let mut files = self.bucket.files();
        files.retain(|name| !name.contains("-a_") && !self.damaged.contains(name));
        if !files.is_empty() {
            let name = pick(&files);
            self.bucket.damage(&name);
            self.damaged.push(name);
        }
    }

    fn rehearse(&self) {
        let servers = self.servers;
        if servers.run(&format!("restore {} --rehearsal {}", self.source(), self.machine('r'))).code != 0 {
            assert!(!self.intervals().iter().any(|(from, to)| from < to), "the rehearsal has failed");
            return;
        }
        servers.start("r");
        servers.create('r', "only-in-rehearsal");
        servers.stop("r");
        servers.shell("rm -r r").ok();
    }

    fn source(&self) -> String {
        format!("{} {} --secret-file secret", seaweed::URL, self.bucket.flags())
    }

    fn machine(&self, name: char) -> String {
        format!("--name {name} --address {} --directory {name} --data-dir {name}/data", self.servers.address(name))
    }

    fn intervals(&self) -> Vec<(Timestamp, Timestamp)> {
        let listing = self.servers.run(&format!("backup list {} -o json", self.source())).ok();
        let listing: Value = serde_json::from_str(&listing).expect("JSON");
        let time = |value: &Value| value.as_str().expect("text").parse::<Timestamp>().expect("a time");
        listing["intervals"].as_array().expect("a list").iter().map(|it| (time(&it["from"]), time(&it["to"]))).collect()
    }

    /// Loses all servers, and restores the first moment that is not refused. Returns what happened.
    fn restore(&mut self) -> String {
        let servers = self.servers;
        self.start_bucket();
        servers.until("the bucket has some changes", || self.intervals().iter().any(|(from, to)| from < to));
        servers.kill("abc");
        servers.shell("rm -r a b c").ok();
        self.stopped = None;

        let intervals = self.intervals();
        for refusals in 0..50 {
            let moment = self.random_moment();
            let sent = Timestamp::now();
            let ran = servers.run(&format!("restore {} --to {moment} {}", self.source(), self.machine('a')));
            if ran.code != 0 {
                let is_offered = intervals.iter().any(|(from, to)| *from <= moment && moment <= *to);
                let error = ran.stderr.lines().last().unwrap_or_default();
                let is_lost = self.damaged.iter().any(|name| error.contains(name));
                assert!(ran.code == 3 && (!is_offered || is_lost), "{moment} of {intervals:?}: {ran:?}");
                continue;
            }

            servers.start("a");
            let state = self.read_state();
            self.check(moment, &state);
            self.writes.push(Write { sent, acknowledged: Timestamp::now(), state });
            servers.join('b', 'a');
            servers.join('c', 'a');
            return format!("restored {moment} after {refusals} refusals");
        }
        panic!("no moment is restored: {intervals:?}");
    }

    /// Near a write, mostly of the last case.
    fn random_moment(&self) -> Timestamp {
        let recent = if rng::below(3) == 0 { self.writes.len() } else { EVENTS };
        let write = &self.writes[self.writes.len() - 1 - rng::below(recent as u64) as usize];
        let moment = write.acknowledged + SignedDuration::from_millis(rng::below(6000) as i64 - 2000);
        moment.max(self.writes[0].acknowledged + MAX_AGE).min(Timestamp::now())
    }

    fn read_state(&self) -> State {
        let config_maps = self.servers.config_maps('a').split_whitespace().map(str::to_owned).collect();
        let password = self.servers.kubectl('a', "get secret db -o go-template={{.data.it|base64decode}}").ok();
        State { config_maps, password }
    }

    fn check(&self, moment: Timestamp, state: &State) {
        let mut possible = Vec::new();
        for (index, write) in self.writes.iter().enumerate() {
            let was_replaced = self.writes.get(index + 1).is_some_and(|next| next.acknowledged < moment - MAX_AGE);
            if write.sent <= moment && !was_replaced {
                possible.push(&write.state);
            }
        }
        assert!(possible.contains(&state), "{moment} gave {state:?}, which is none of {possible:#?}");
    }
}
