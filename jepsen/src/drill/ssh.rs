//! The commands of a drill for servers that are systemd units on machines with ssh.

use std::net::{IpAddr, ToSocketAddrs};

use anyhow::{Context, Result, ensure};

use super::plan::Plan;
use crate::shell::quoted;

const TABLE: &str = "inet pintle-drill";
/// A cut ends by itself after this time, in case it has cut off ssh too. Longer than any fault.
const CUT_TIMEOUT: &str = "10m";

impl Plan {
    /// Sets the commands for all faults. `ssh` is a shell command that takes a host and a command.
    ///
    /// # Errors
    /// If `unit` is not the name of a unit, or a server's name cannot be resolved.
    pub fn use_ssh(&mut self, ssh: &str, unit: &str) -> Result<()> {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.@:".contains(c);
        ensure!(
            unit.chars().all(is_valid) && unit.starts_with(char::is_alphanumeric),
            "{unit:?} is not a systemd unit"
        );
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
        Ok(())
    }
}

/// A command that runs `script` as root on the host of `$ENDPOINT`. Variables in the script are expanded here.
fn remote(ssh: &str, script: &str) -> String {
    let shell = quoted("$([ $(id -u) = 0 ] || echo sudo -n) sh -e");
    format!(r#"echo "{script}" | {ssh} "$(echo "${{ENDPOINT%:*}}" | tr -d '[]')" {shell}"#)
}

/// An nftables table that drops all traffic between the servers except ssh.
fn firewall(servers: &[IpAddr]) -> String {
    let (mut sets, mut input, mut output) = (String::new(), String::new(), String::new());
    for (family, kind, is_v4) in [("ip", "ipv4_addr", true), ("ip6", "ipv6_addr", false)] {
        let addresses: Vec<_> = servers.iter().filter(|ip| ip.is_ipv4() == is_v4).map(IpAddr::to_string).collect();
        if !addresses.is_empty() {
            let elements = addresses.join(", ");
            sets += &format!(
                "set {family}-servers {{ type {kind}; timeout {CUT_TIMEOUT}; elements = {{ {elements} }}; }}; "
            );
            input += &format!("{family} saddr @{family}-servers drop; ");
            output += &format!("{family} daddr @{family}-servers drop; ");
        }
    }
    let chain = |hook: &str, interface: &str, drops: &str| {
        let keep = format!("{interface} lo accept; tcp dport 22 accept; tcp sport 22 accept;");
        format!("chain {hook} {{ type filter hook {hook} priority -400; {keep} {drops}}}; ")
    };
    format!("table {TABLE} {{ {sets}{}{}}}", chain("input", "iif", &input), chain("output", "oif", &output))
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
        let steps = plan("k3s").and_then(|plan| plan.steps()).expect("steps");
        let run = |fault: &str| {
            let step = steps.iter().find(|step| step.fault.name() == fault && step.inject.member == 2).expect("a step");
            String::from_utf8(step.inject.shell().output().expect("sh").stdout).expect("text")
        };
        assert!(run("pause-server").starts_with("fd00::3\ncase STOP in "));
        assert!(run("kill-server").contains("KILL) systemctl kill --kill-who=main -s KILL k3s; systemctl stop k3s;;"));
        let cut = run("cut-server");
        assert!(cut.contains("{ 10.0.0.1, 10.0.0.2 }") && cut.contains("ip6 daddr @ip6-servers drop"), "{cut}");
    }

    #[test]
    fn a_unit_cannot_be_a_command_or_a_flag() {
        for unit in ["", "a b", "a;b", "$(a)", "--all", "*"] {
            assert!(plan(unit).is_err(), "{unit}");
        }
    }
}
