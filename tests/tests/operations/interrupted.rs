//! Each operation is killed at a random moment, and then finished by the same command.

use std::process::Stdio;
use std::time::{Duration, Instant};

use pintle_base::rng;
use pintle_tests::{KillOnDrop, pintle};

use crate::operations::servers::{Servers, now};

/// Kills in one round of [`operations_are_finished_by_running_them_again`].
const KILLS_PER_ROUND: usize = 13;

const KEYS: [(&str, &str); 4] = [
    ("backup-secret", ""),
    ("ca", ""),
    ("service-account-key", "--grace 0"),
    ("encryption-key", "--drop-old --grace 0"),
];

struct Killer<'a> {
    servers: &'a Servers,
    /// How long each kind of command took when it last ran to its end.
    took: std::collections::BTreeMap<&'static str, Duration>,
    interrupted: usize,
}

impl Killer<'_> {
    /// Starts `pintle LINE`, and returns it at a random point of its usual duration.
    fn begin(&mut self, kind: &'static str, line: &str) -> KillOnDrop {
        let mut command = self.servers.bare(&pintle());
        command
            .args(line.split_whitespace())
            .env("KUBECONFIG", "a/admin.kubeconfig")
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut child = KillOnDrop(command.spawn().expect("start"));
        let usual = self.took.get(kind).copied().unwrap_or(Duration::from_millis(100));
        std::thread::park_timeout(usual.mul_f64(rng::below(1000) as f64 / 1000.0));
        self.interrupted += usize::from(child.0.try_wait().expect("wait").is_none());
        child
    }

    /// Kills server `name` together with the command, starts it, and runs the command again.
    #[track_caller]
    fn kill_server_during(&mut self, kind: &'static str, line: &str, name: char) {
        let command = self.begin(kind, line);
        self.servers.kill(&name.to_string());
        drop(command);
        self.servers.start(&name.to_string());
        self.servers.at('a', line).ok();
    }

    /// Interrupts the command, and runs it again. A command whose first run had succeeded may exit with `done`.
    #[track_caller]
    fn finish(&mut self, kind: &'static str, line: &str, done: i32) {
        drop(self.begin(kind, line));
        let began = Instant::now();
        let ran = self.servers.at('a', line);
        assert!(ran.code == 0 || ran.code == done, "{line}: {ran:?}");
        self.took.insert(kind, began.elapsed());
    }
}

#[test]
fn operations_are_finished_by_running_them_again() {
    let kills: usize = std::env::var("PINTLE_KILLS").map_or(KILLS_PER_ROUND, |text| text.parse().expect("a number"));
    rng::seed(1);
    let servers = Servers::found("a", "");
    let mut killer = Killer { servers: &servers, took: Default::default(), interrupted: 0 };
    let mut wanted = Vec::new();
    for round in 0..kills.div_ceil(KILLS_PER_ROUND) {
        wanted.push(format!("round-{round:03}"));
        servers.create('a', &wanted[round]);
        let has_all = |name| assert_eq!(servers.config_maps(name), wanted.join(" "), "round {round}");

        // In every other round, b still has the files of its last membership.
        if round % 2 == 0 {
            servers.shell("rm -rf b").ok();
        }
        killer.finish("join", &servers.join_line('b', 'a'), 0);
        servers.spawn('b');
        std::thread::park_timeout(Duration::from_millis(rng::below(1500)));
        servers.kill("b");
        killer.interrupted += 1;
        servers.start("b");
        servers.until("b votes", || servers.voters('a') == "ab");
        has_all('b');
        servers.apply(
            'a',
            &format!("{{apiVersion: v1, kind: Secret, metadata: {{name: round-{round}}}, data: {{key: eA==}}}}"),
        );
        for (kind, flags) in KEYS {
            killer.finish(kind, &format!("rotate {kind} {flags}"), 0);
        }
        let (kind, flags) = KEYS[round % KEYS.len()];
        killer.kill_server_during(kind, &format!("rotate {kind} {flags}"), ['a', 'b'][round % 2]);
        assert_eq!(
            servers.kubectl('b', "get secrets -o jsonpath={..data.key}").ok().matches("eA==").count(),
            round + 1
        );
        for file in ["ca.crt", "ca.key", "sa.key", "keyring.json"] {
            assert!(servers.read(&format!("a/pki/{file}")) == servers.read(&format!("b/pki/{file}")), "{file}");
        }
        killer.finish("remove", "member remove b", 3);
        servers.kill("b");
        assert_eq!(servers.members('a').len(), 1);

        servers.shell("rm -f saved.backup").ok();
        killer.finish("save", "backup save saved.backup", 4);
        servers.apply('a', "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}");
        servers.kubectl('a', &format!("-n shop create configmap round-{round}")).ok();
        let moment = now();
        servers.kubectl('a', "-n shop delete configmaps --all").ok();
        killer.finish("namespace", &format!("restore --namespace shop --to {moment}"), 0);
        servers.kubectl('a', &format!("-n shop get configmap round-{round}")).ok();

        for (kind, source) in
            [("moment", format!("--to {moment}")), ("survivor", "a/data".into()), ("file", "saved.backup".into())]
        {
            servers.kill("a");
            killer.finish(kind, &format!("restore {source} --directory a"), 0);
            servers.start("a");
            has_all('a');
        }
        servers.shell("rm -r a/data/replaced-*").ok();
    }
    println!("{} of {kills} kills hit a running process", killer.interrupted);
    assert!(killer.interrupted * 2 >= kills, "only {} of {kills} kills hit a running process", killer.interrupted);
}
