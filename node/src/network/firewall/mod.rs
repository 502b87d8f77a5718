//! Gets pod traffic through the machine's firewall.
//!
//! A packet has to pass every table, so an accept in pintle's own tables cannot overrule the `FORWARD DROP` of Docker
//! or ufw. The agent therefore keeps [`chains`] in each iptables filter table that drops by default, and reports
//! [`foreign`] nftables chains that it cannot open.

mod chains;
mod foreign;

use std::sync::Arc;

use pintle_api::family::Family;
use pintle_base::clock;

use super::Alarm;
use super::iptables::Table;
use crate::limits;
use crate::nft::{self, ListedChain};
use crate::options::NodeOptions;
use crate::program::ProgramError;
use crate::readiness::Readiness;
use foreign::Verdict;

/// The key of this module in [`Readiness`].
pub(crate) const COMPONENT: &str = "firewall";

/// The result of one check; each text names its fix.
#[derive(Debug, Default, PartialEq, Eq)]
struct Findings {
    /// Pod traffic is blocked.
    problems: Vec<String>,
    /// Pod traffic may be blocked.
    warnings: Vec<String>,
}

/// Keeps the firewall open for pods. Runs until dropped.
pub(crate) async fn run(options: Arc<NodeOptions>, readiness: Readiness) {
    let (mut alarm, mut logged) = (Alarm::new(&readiness, COMPONENT), Findings::default());
    loop {
        let began = clock::now();
        let findings = check(&options).await;
        match findings.problems.is_empty() {
            true => alarm.clear(),
            false => alarm.raise(findings.problems.join("; ")),
        }
        readiness.mark_started(COMPONENT);
        if findings != logged {
            findings.problems.iter().for_each(|problem| tracing::error!(problem, "the firewall blocks pods"));
            findings.warnings.iter().for_each(|warning| tracing::warn!(warning, "the firewall may block pods"));
            logged = findings;
        }
        // Large rulesets take long to list.
        let pause = began.elapsed() * limits::PROXY_VERIFY_SHARE;
        clock::sleep(pause.clamp(limits::NETWORK_VERIFY, limits::FIREWALL_VERIFY_MAX)).await;
    }
}

async fn check(options: &NodeOptions) -> Findings {
    let mut findings = Findings::default();
    let listed = nft::chains().await.unwrap_or_else(|error| {
        findings.warnings.push(format!("cannot list the nftables chains: {}", error.summary()));
        Vec::new()
    });
    let mut forward: Vec<&ListedChain> = listed.iter().filter(|chain| is_foreign_forward(chain, options)).collect();
    for family in options.node_ips().map(Family::of) {
        for table in Table::in_use(family, "filter", &listed).await {
            let program = &table.program;
            let listing = match table.list().await {
                Ok(listing) => listing,
                // A table that was written with nft. It is evaluated below.
                Err(_) if table.is_nft => continue,
                Err(error) => {
                    findings.warnings.push(format!("`{program} -S` does not work: {}", error.summary()));
                    continue;
                }
            };
            if table.is_nft {
                let handled = (nft::header(family), "filter", "FORWARD");
                forward.retain(|chain| (&*chain.family, &*chain.table, &*chain.name) != handled);
            }
            let commands = chains::open(&listing, family, options);
            match table.apply(&commands).await {
                Ok(()) if commands.is_empty() => (),
                Ok(()) => tracing::info!(program, "opened the firewall for pods"),
                Err(error) => findings.problems.push(format!(
                    "the firewall drops by default, and pintle's chains cannot be added: {}; run `modprobe -a \
                     xt_conntrack xt_mark xt_tcpudp`, or reboot after a kernel upgrade",
                    error.summary()
                )),
            }
        }
    }
    for chain in forward {
        // The table may be gone by now.
        let Ok(table) = nft::read(&["--stateless", "--terse", "list", "table", &chain.family, &chain.table]).await
        else {
            continue;
        };
        match foreign::evaluate(chain, &table, &options.network) {
            Verdict::Open => (),
            Verdict::MayBlock(warning) => findings.warnings.push(warning),
            Verdict::Blocks(problem) => findings.problems.push(problem),
        }
    }
    findings
}

/// Whether `chain` is somebody else's and sees the forwarded packets of pods.
fn is_foreign_forward(chain: &ListedChain, options: &NodeOptions) -> bool {
    let is_used = chain.family == "inet" || options.node_ips().any(|ip| nft::header(Family::of(ip)) == chain.family);
    chain.hook.as_deref() == Some("forward") && is_used && !super::removal::TABLES.contains(&chain.table.as_str())
}

/// Removes pintle's chains from every filter table; returns the failures. `listed` are those of [`nft::chains`].
pub(super) async fn remove(listed: &[ListedChain]) -> Vec<ProgramError> {
    let mut failures = Vec::new();
    for family in Family::ALL {
        let is_in_nft =
            listed.iter().any(|chain| chain.family == nft::header(family) && chain.name.starts_with("PINTLE-"));
        for table in Table::in_use(family, "filter", listed).await.iter().filter(|table| !table.is_nft || is_in_nft) {
            let removed = async { table.apply(&chains::remove(&table.list().await?)).await };
            failures.extend(removed.await.err());
        }
    }
    failures
}

#[cfg(test)]
mod tests;
