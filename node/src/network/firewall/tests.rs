//! The firewall task against real iptables and nftables, in a network namespace of the test's own.

use super::*;
use crate::nft::testing::{alone, installed, sh};
use crate::options::RuntimeChoice;

const PROGRAMS: [&str; 4] = ["iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"];

fn options() -> NodeOptions {
    let runtime = RuntimeChoice::Cri { socket: "/nowhere".into() };
    let mut options = NodeOptions::new("w1", "/nowhere".into(), [192, 0, 2, 1].into(), runtime);
    options.node_ipv6 = "2001:db8::1".parse().ok();
    options.network.cluster_cidr = "10.244.0.0/16,fd00:244:0::/56".to_owned();
    options.servers = vec!["server.example:6443".to_owned()];
    options
}

#[test]
fn a_machine_without_a_firewall_is_left_alone() {
    alone(|| async {
        let state = "nft list ruleset; cat /proc/net/ip_tables_names 2>/dev/null || true";
        let before = sh(state).await;
        assert_eq!(check(&options()).await, Findings::default());
        assert_eq!(sh(state).await, before);
    });
}

#[test]
fn each_backend_is_opened_once_and_again_after_a_flush() {
    if !installed(&PROGRAMS) {
        return;
    }
    alone(|| async {
        for program in PROGRAMS {
            sh(&format!("{program} -P FORWARD DROP; {program} -P INPUT DROP")).await;
        }
        for _ in 0..2 {
            assert_eq!(check(&options()).await, Findings::default());
            for program in PROGRAMS {
                let listing = sh(&format!("{program} -S; {program} -F")).await;
                for rule in
                    ["-A FORWARD -j PINTLE-FORWARD", "-A PINTLE-INPUT -i pintle0 -p tcp -m tcp --dport 6443 -j ACCEPT"]
                {
                    assert!(listing.contains(rule), "{program}: {listing}");
                }
                let family = if program.starts_with("ip6") { Family::V6 } else { Family::V4 };
                assert_eq!(chains::open(&listing, family, &options()), [""; 0], "{program}: {listing}");
            }
        }
    });
}

#[test]
fn the_jump_follows_the_operators_rules_and_precedes_the_default() {
    if !installed(&PROGRAMS) {
        return;
    }
    alone(|| async {
        for program in ["iptables-nft", "iptables-legacy"] {
            let after = async |script: &str| {
                sh(&script.replace("iptables", program)).await;
                assert_eq!(check(&options()).await, Findings::default());
                let listing = sh(&format!("{program} -S FORWARD")).await;
                let targets = listing.lines().filter_map(|rule| rule.split_once("-j ")?.1.split(' ').next());
                targets.collect::<Vec<_>>().join(" ")
            };
            assert_eq!(after("iptables -A FORWARD -d 198.51.100.1 -j DROP").await, "DROP", "nothing to open");
            assert_eq!(after("iptables -A FORWARD -j REJECT").await, "DROP PINTLE-FORWARD REJECT");
            let ufw = "iptables -D FORWARD -j REJECT; iptables -P FORWARD DROP
                for chain in ufw-before-forward ufw-after-logging-forward; do
                    iptables -N $chain; iptables -A FORWARD -j $chain
                done";
            assert_eq!(after(ufw).await, "DROP ufw-before-forward PINTLE-FORWARD ufw-after-logging-forward");
        }
    });
}

#[test]
fn a_foreign_chain_that_drops_everything_is_reported_with_a_command_that_works() {
    alone(|| async {
        for table in ["inet firewall", "ip filter"] {
            let chain = format!("add chain {table} forward {{ type filter hook forward priority 0 ; policy drop ; }}");
            sh(&format!("nft 'add table {table}; {chain}; add rule {table} forward ct state established accept'"))
                .await;
            let findings = check(&options()).await;
            let [problem] = &findings.problems[..] else { panic!("{findings:?}") };
            sh(problem.split('`').nth(3).expect("a command")).await;
            assert_eq!(check(&options()).await, Findings::default());
        }
    });
}
