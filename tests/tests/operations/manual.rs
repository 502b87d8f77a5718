//! Runs the commands that the manual's pages on operations show, page by page, as a reader would.

use pintle_tests::{pintle, root};

use crate::operations::servers::{Servers, address, now};
use crate::operations::upgrade;

/// In an order in which no page undoes what a later one needs.
const PAGES: [&str; 8] =
    ["backup", "restore", "restore-namespace", "users", "rotation", "upgrading", "keys", "members"];
const PROGRAMS: [&str; 3] = ["pintle ", "cd ", "openssl "];

/// The commands in the code blocks of a page that begin with one of `programs`, without their comments.
pub fn commands(page: &str, programs: &[&str]) -> Vec<String> {
    let text = std::fs::read_to_string(root().join(format!("docs/{page}.md"))).expect("read the page");
    let lines = text.split("```").skip(1).step_by(2).flat_map(str::lines);
    let lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim().trim_start_matches("$ "));
    lines.filter(|line| programs.iter().any(|program| line.starts_with(program))).map(str::to_owned).collect()
}

#[test]
fn the_commands_of_the_manual_work() {
    let servers = Servers::found("ac", "");
    servers.kubectl('a', "create namespace shop").ok();
    servers.kubectl('a', "-n shop create configmap prices").ok();
    // The name of a backup has whole seconds, rounded up.
    servers.until("a restore is possible", || {
        servers.at('a', &format!("restore -n shop --to {} --dry-run", now())).code == 0
    });
    let (version, format) = upgrade::own_version(&servers);
    upgrade::package(&servers, "pintle_VERSION_amd64.deb", &version, format, std::env::consts::ARCH);

    let machine = |name| format!("--name {name} --address {} --directory {name} --data-dir {name}/data", address(name));
    let join = |name| format!("pintle join {} {} --token $token", servers.api('a'), machine(name));
    // What differs on this machine. `tests/install.rs` has `pintle install`, which adds systemd to `pintle join`.
    let replacements = [
        ("pintle install --join 10.0.0.1 --token TOKEN --witness", join('d') + " --witness"),
        ("pintle install --join 10.0.0.1 --token TOKEN", join('b')),
        ("pintle token create --server", "token=$(pintle token create --server)".to_owned()),
        ("pintle renew", "pintle renew --directory a".to_owned()),
        ("/etc/pintle", "a".to_owned()),
        ("--to 10m", format!("--to {}", now())),
        ("2026-12-27T10:15:00Z", now()),
        ("service-account-key", "service-account-key --grace 0".to_owned()),
    ];
    let prelude =
        format!("export KUBECONFIG=$PWD/a/admin.kubeconfig; pintle() {{ {} \"$@\"; }}; set -x", pintle().display());
    for page in PAGES {
        let script = commands(&format!("operate/{page}"), &PROGRAMS).join("\n");
        assert!(!script.is_empty(), "{page} shows no command");
        let script = replacements.iter().fold(script, |script, (shown, here)| script.replace(shown, here));
        servers.shell(&format!("{prelude}\n{script}")).ok();
    }
    assert!(servers.read("pintle-secret").starts_with("pintle-backup-"));
    let settings = servers.at('a', "member settings").ok();
    assert!(settings.contains("k8s.example") && servers.voters('a') == "a", "{settings}");
}
