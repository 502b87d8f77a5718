//! Decides whether a forward chain in somebody else's nftables table blocks pods. No I/O.
//!
//! A drop in any table is final, and pintle does not edit such a table: its owner rewrites it, or has locked it. The
//! node is NotReady only if the chain cannot accept any new connection; a chain that might is worth a warning.

use crate::nft::ListedChain;
use crate::options::NetworkOptions;

/// The effect of a chain on pod traffic, with the cause and the fix.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Open,
    MayBlock(String),
    Blocks(String),
}

/// Evaluates `chain`; `table` is the output of `nft list table` for its table.
pub fn evaluate(chain: &ListedChain, table: &str, network: &NetworkOptions) -> Verdict {
    let lines = || table.lines().map(str::trim).filter(|line| !line.is_empty());
    let head = format!("chain {} {{", chain.name);
    let body: Vec<&str> = lines().skip_while(|line| *line != head).skip(1).take_while(|line| *line != "}").collect();
    let drops =
        body.iter().any(|line| line.contains("policy drop;")) || body.last().is_some_and(|rule| rejects_all(rule));
    if !drops || lines().any(|line| line.starts_with("flags ") && line.contains("dormant")) {
        return Verdict::Open;
    }
    let (bridge, pods) = (&network.bridge, &network.cluster_cidr);
    let name = format!("{} {} {}", chain.family, chain.table, chain.name);
    let fix = match chain.table.as_str() {
        "firewalld" => {
            let sources: String = pods.split(',').map(|pods| format!(" --add-source={pods}")).collect();
            format!("run `firewall-cmd --permanent --zone=trusted{sources} && firewall-cmd --reload`")
        }
        _ => format!(
            "run `nft 'insert rule {name} iifname {bridge} accept; insert rule {name} oifname {bridge} accept'`, \
             and add these rules to the firewall's configuration"
        ),
    };
    if !body.iter().any(|rule| may_accept_new(rule)) {
        return Verdict::Blocks(format!("the nftables chain `{name}` drops all pod traffic; {fix}"));
    }
    if table.contains(bridge) || pods.split(',').any(|pods| table.contains(pods)) {
        return Verdict::Open;
    }
    Verdict::MayBlock(format!("the nftables chain `{name}` drops by default and has no rule for pods; {fix}"))
}

/// Whether `rule` drops or rejects without a condition.
fn rejects_all(rule: &str) -> bool {
    rule.split(' ').find(|word| *word != "counter").is_some_and(|word| matches!(word, "drop" | "reject"))
}

fn may_accept_new(rule: &str) -> bool {
    let has = |words: &[&str]| rule.split([' ', ',']).any(|word| words.contains(&word));
    let is_for_replies =
        rule.starts_with("ct state ") && !has(&["new", "untracked", "!=", "!", ".", "&"]) && !rule.contains('@');
    // `xt` is an iptables extension, whose verdict nft does not show.
    has(&["accept", "jump", "goto", "vmap", "queue", "xt"]) && !is_for_replies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(table: &str, flags: &str, policy: &str, rules: &[&str]) -> Verdict {
        let chain = ListedChain { family: "inet".into(), table: table.into(), name: "forward".into(), hook: None };
        let listing = format!(
            "table inet {table} {{\n\t{flags}\n\tchain input {{\n\t\ttcp dport 22 accept\n\t}}\n\n\tchain forward {{\n\
             \t\ttype filter hook forward priority filter; policy {policy};\n\t\t{}\n\t}}\n}}\n",
            rules.join("\n\t\t")
        );
        evaluate(&chain, &listing, &NetworkOptions::new("/nowhere".into()))
    }

    #[test]
    fn only_a_chain_that_accepts_no_new_connection_blocks() {
        let replies = "ct state vmap { invalid : drop, established : accept, related : accept }";
        for (policy, rules, expected) in [
            ("accept", &[][..], "Open"),
            ("accept", &["ip saddr 192.0.2.1 drop"], "Open"),
            ("drop", &[], "Blocks"),
            ("drop", &["ct state established,related accept", replies, "counter"], "Blocks"),
            ("accept", &["counter reject with icmpx admin-prohibited"], "Blocks"),
            ("drop", &["ct state established,new accept"], "MayBlock"),
            ("drop", &["ct state != invalid accept"], "MayBlock"),
            ("drop", &["ip saddr 10.0.0.0/8 accept"], "MayBlock"),
            ("drop", &["jump zones"], "MayBlock"),
            ("drop", &["iifname \"pintle0\" accept"], "Open"),
            ("drop", &["ip saddr 10.244.0.0/16 accept"], "Open"),
        ] {
            let found = format!("{:?}", verdict("filter", "", policy, rules));
            assert!(found.starts_with(expected), "{policy} {rules:?}: {found}");
        }
        assert_eq!(verdict("filter", "flags dormant", "drop", &[]), Verdict::Open);
    }

    #[test]
    fn firewalld_gets_its_own_command() {
        let found =
            verdict("firewalld", "", "accept", &["jump filter_FORWARD_ZONES", "reject with icmpx admin-prohibited"]);
        assert!(matches!(&found, Verdict::MayBlock(text) if text.contains("--add-source=10.244.0.0/16")), "{found:?}");
    }
}
