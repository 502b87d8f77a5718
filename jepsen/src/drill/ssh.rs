//! The commands of a drill for servers that are systemd units on machines with ssh.

use std::net::{IpAddr, ToSocketAddrs};

use anyhow::{Context, Result, ensure};

use super::faults::{BREAK_LINK, ISOLATE, REBOOT};
use super::plan::Plan;
use crate::shell::quoted;

const TABLE: &str = "inet pintle-drill";
const UNITS: &str = "/etc/systemd/system";
const KEEP_SSH: &str = "tcp dport 22 accept; tcp sport 22 accept;";
/// A cut ends by itself after this time, in case it has cut off ssh too. Longer than any fault.
const CUT_MINUTES: u32 = 10;

impl Plan {
    /// Sets the commands for all faults of servers, and for those of machines that `faults` names.
    /// `ssh` is a shell command that takes a host and a command.
    ///
    /// # Errors
    /// If `unit` is not the name of a unit, or a server's name cannot be resolved.
    pub fn use_ssh(&mut self, ssh: &str, unit: &str) -> Result<()> {
        check_unit(unit)?;
        let mut addresses = Vec::new();
        for server in &self.servers {
            let resolved = server.to_socket_addrs().with_context(|| format!("resolve the server {server:?}"))?;
            addresses.extend(resolved.map(|address| address.ip()));
        }
        // Only the main process: the unit of k3s also contains the containers' shims.
        let signal = format!("systemctl kill --kill-who=main -s $SIGNAL {unit}");
        let stop = format!("systemctl stop {unit}");
        let kill = format!("case $SIGNAL in TERM) {stop};; KILL) {signal}; {stop};; *) {signal};; esac");
        self.kill = Some((remote(ssh, &kill), remote(ssh, &format!("systemctl start {unit}"))));
        let heal = format!("nft 'add table {TABLE}; delete table {TABLE}'");
        self.cut = Some((remote(ssh, &format!("nft '{}'", firewall(&addresses))), remote(ssh, &heal)));
        self.use_ssh_for_machines(ssh, unit, &heal)
    }

    /// The user's own commands take precedence. `heal` removes [`TABLE`].
    fn use_ssh_for_machines(&mut self, ssh: &str, server_unit: &str, heal: &str) -> Result<()> {
        let Self { faults, options, .. } = self;
        let is_named = |fault: &str| faults.iter().any(|name| name == fault);

        if let Some(unit) = &options.agent_unit {
            check_unit(unit)?;
            // A restart would also start a unit that is disabled, such as a former kubelet.
            let restart = format!("systemctl is-active {unit} >&2; systemctl restart {unit}");
            options.restart_agent = Some(remote(ssh, &restart));
        }
        if is_named(REBOOT) && options.reboot.is_none() {
            // Delayed, so that ssh ends before its connection does.
            let reboot = "systemd-run --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot";
            options.reboot = Some(remote(ssh, reboot));
        }
        if is_named(ISOLATE) && options.isolate.is_none() {
            options.isolate = Some(isolate(ssh, UNITS, server_unit));
            options.reconnect = Some(reconnect(ssh, UNITS));
        }
        if is_named(BREAK_LINK) && options.break_link.is_none() {
            options.break_link = Some(on_both_ends(&remote(ssh, &broken_link())));
            options.repair_link = Some(on_both_ends(&remote(ssh, heal)));
        }
        Ok(())
    }
}

fn check_unit(unit: &str) -> Result<()> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.@:".contains(c);
    ensure!(unit.chars().all(is_valid) && unit.starts_with(char::is_alphanumeric), "{unit:?} is not a systemd unit");
    Ok(())
}

/// Runs `command` for a machine and for its peer, even if the first one fails.
fn on_both_ends(command: &str) -> String {
    format!("end() {{ {command}; }}; end; first=$?; ENDPOINT=$PEER_ENDPOINT; PEER_HOST=$HOST; end && exit $first")
}

/// A command that runs `isolate.sh` on a machine. `units` is the directory for its files.
fn isolate(ssh: &str, units: &str, server_unit: &str) -> String {
    let server = server_unit.trim_end_matches(".service");
    let variables = format!("HOST=$HOST MINUTES={CUT_MINUTES} UNITS={units} SERVER={server}.service");
    // The plan and error messages show the command, so it has no comments.
    let lines = include_str!("isolate.sh").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let script = quoted(&lines.collect::<Vec<_>>().join("\n"));
    format!(r#"printf '%s\n' "{variables}" {script} | {}"#, root_shell(ssh))
}

/// A command that undoes [`isolate`]. The files go first, because a booting machine may be about to load them.
fn reconnect(ssh: &str, units: &str) -> String {
    let files = "pintle-drill.nft pintle-drill.service multi-user.target.wants/pintle-drill.service";
    let table = "netdev pintle-drill";
    remote(ssh, &format!("cd {units}; rm -f {files}; nft 'add table {table}; delete table {table}'; sync ."))
}

/// A script that drops what a machine sends to `$PEER_HOST` or routes through it, except ssh.
fn broken_link() -> String {
    let table = |family: &str, kind: &str| {
        let set = format!("set peer {{ type {kind}; timeout {CUT_MINUTES}m; elements = {{ $PEER_HOST }}; }};");
        let rules = format!("{KEEP_SSH} {family} daddr @peer drop; rt {family} nexthop @peer drop;");
        format!("nft 'table {TABLE} {{ {set} {} }}'", chain("postrouting", &rules))
    };
    format!("case $PEER_HOST in *:*) {};; *) {};; esac", table("ip6", "ipv6_addr"), table("ip", "ipv4_addr"))
}

fn chain(hook: &str, rules: &str) -> String {
    format!("chain {hook} {{ type filter hook {hook} priority -400; {rules} }};")
}

/// A command that runs `script` as root on the host of `$ENDPOINT`. Variables in the script are expanded here.
fn remote(ssh: &str, script: &str) -> String {
    format!(r#"echo "{script}" | {}"#, root_shell(ssh))
}

/// A command that runs its input as root on the host of `$ENDPOINT`. The script's argument is `$SSH_CONNECTION`,
/// which sudo would clear.
fn root_shell(ssh: &str) -> String {
    let shell = quoted(r#"$([ $(id -u) = 0 ] || echo sudo -n) sh -es -- "$SSH_CONNECTION""#);
    format!(r#"{ssh} "$(echo "${{ENDPOINT%:*}}" | tr -d '[]')" {shell}"#)
}

/// An nftables table that drops all traffic between the servers except ssh.
fn firewall(servers: &[IpAddr]) -> String {
    let (mut sets, mut input, mut output) = (String::new(), String::new(), String::new());
    for (family, kind, is_v4) in [("ip", "ipv4_addr", true), ("ip6", "ipv6_addr", false)] {
        let addresses: Vec<_> = servers.iter().filter(|ip| ip.is_ipv4() == is_v4).map(IpAddr::to_string).collect();
        if !addresses.is_empty() {
            let elements = addresses.join(", ");
            sets += &format!(
                "set {family}-servers {{ type {kind}; timeout {CUT_MINUTES}m; elements = {{ {elements} }}; }}; "
            );
            input += &format!("{family} saddr @{family}-servers drop; ");
            output += &format!("{family} daddr @{family}-servers drop; ");
        }
    }
    let input = chain("input", &format!("iif lo accept; {KEEP_SSH} {input}"));
    let output = chain("output", &format!("oif lo accept; {KEEP_SSH} {output}"));
    format!("table {TABLE} {{ {sets}{input} {output} }}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::Access;

    fn plan(unit: &str) -> Result<Plan> {
        let servers = ["10.0.0.1:6443", "10.0.0.2:6443", "[fd00::3]:6443"].map(str::to_owned);
        let mut plan = Plan::new(Access::new("config".into(), None), servers.into());
        // In place of ssh: prints the host, and then the script.
        plan.use_ssh(r#"sh -c 'echo "$0"; cat'"#, unit).map(|()| plan)
    }

    #[test]
    fn each_server_gets_its_script() {
        let steps = plan("k3s").and_then(|plan| plan.test_steps()).expect("steps");
        let run = |fault: &str| {
            let step =
                steps.iter().find(|step| step.fault.name == fault && step.machines[0].member == 2).expect("a step");
            String::from_utf8(step.inject()[0].shell().output().expect("sh").stdout).expect("text")
        };
        assert!(run("pause-server").starts_with("fd00::3\ncase STOP in "));
        assert!(run("kill-server").contains("KILL) systemctl kill --kill-who=main -s KILL k3s; systemctl stop k3s;;"));
        let cut = run("cut-server");
        assert!(cut.contains("{ 10.0.0.1, 10.0.0.2 }") && cut.contains("ip6 daddr @ip6-servers drop"), "{cut}");
    }

    #[test]
    fn machines_are_hit_only_on_request() {
        let mut plan = plan("k3s").expect("a plan");
        assert!(plan.selected().expect("faults").iter().all(|fault| fault.name.ends_with("-server")));

        plan.faults = vec![BREAK_LINK.to_owned()];
        plan.use_ssh(r#"sh -c 'echo "$0"; cat'"#, "k3s").expect("commands");
        let steps = plan.test_steps().expect("steps");
        let step = steps.iter().find(|step| step.machines[0].member == 0).expect("a step");
        let text = String::from_utf8(step.inject()[0].shell().output().expect("sh").stdout).expect("text");
        assert!(text.contains("10.0.0.1\ncase 10.0.0.2 ") && text.contains("10.0.0.2\ncase 10.0.0.1 "), "{text}");
    }

    #[test]
    fn a_unit_cannot_be_a_command_or_a_flag() {
        for unit in ["", "a b", "a;b", "$(a)", "--all", "*"] {
            assert!(plan(unit).is_err(), "{unit}");
        }
    }

    /// Runs a command whose ssh is `fake`, which runs the script here, with functions in place of the programs.
    fn run_with_fake_ssh(command: &str) -> String {
        let ssh = r#"fake() {
            id() { echo 0; }; SSH_CONNECTION='fd00::9 40000 fd00::1 2222'
            {
                echo 'ip() { echo 2: eth0; }; nft() { [ "$1" != -f ] || cat "$2"; }; sync() { :; }'
                echo 'systemctl() { echo "$1"; [ "$2" != inactive ]; }'
                cat
            } | eval "$2"
        }"#;
        let script = format!("{ssh}; HOST=10.0.0.1; {command}");
        let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("sh");
        String::from_utf8(output.stdout).expect("text")
    }

    #[test]
    fn isolation_keeps_only_ssh_and_outlasts_a_reset() {
        let dir = tempfile::tempdir().expect("a directory");
        let units = dir.path().to_str().expect("a path");
        let rules = run_with_fake_ssh(&isolate("fake", units, "k3s"));
        for rule in ["tcp dport { 22, 2222 }", "egress device \"eth0\"", "arp saddr ip 10.0.0.1 ", "ip6 saddr fd00::1 "]
        {
            assert!(rules.contains(rule), "{rule} in {rules}");
        }
        let enabled = dir.path().join("multi-user.target.wants/pintle-drill.service");
        assert!(std::fs::read_to_string(&enabled).expect("a unit").contains("Before=k3s.service "));

        run_with_fake_ssh(&reconnect("fake", units));
        assert!(!enabled.is_symlink());
        assert_eq!(std::fs::read_dir(units).expect("a directory").count(), 1);
    }

    #[test]
    fn inactive_agent_is_not_started() {
        for (unit, expected) in [("kubelet", "restart\n"), ("inactive", "")] {
            let mut plan = plan("k3s").expect("a plan");
            plan.options.agent_unit = Some(unit.to_owned());
            plan.use_ssh("fake", "k3s").expect("commands");
            assert_eq!(run_with_fake_ssh(&plan.options.restart_agent.expect("a command")), expected);
        }
    }
}
