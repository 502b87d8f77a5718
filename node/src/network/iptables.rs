//! Reads and edits the iptables rules of a machine that uses them. pintle itself needs no iptables.
//!
//! Both backends, nftables and legacy, can have rules at the same time, and a packet has to pass both.

use pintle_api::family::Family;

use crate::nft::{self, ListedChain};
use crate::program::{self, ProgramError};
use crate::{blocking, limits};

/// Seconds to wait for the lock of the legacy backend.
const LOCK_WAIT: &str = "5";

/// One table in one backend and family.
pub(super) struct Table {
    /// Such as `ip6tables-legacy`.
    pub program: String,
    pub is_nft: bool,
    name: &'static str,
}

impl Table {
    /// Returns the backends that have the table `name` and whose binary is installed. `chains` come from
    /// [`nft::chains`].
    ///
    /// The kernel is queried first, because running iptables would load modules and create the table.
    pub async fn in_use(family: Family, name: &'static str, chains: &[ListedChain]) -> Vec<Self> {
        let in_nft = chains.iter().any(|chain| chain.family == nft::header(family) && chain.table == name);
        let legacy = format!("/proc/thread-self/net/{}_tables_names", nft::header(family));
        let in_legacy =
            tokio::fs::read_to_string(legacy).await.is_ok_and(|names| names.lines().any(|line| line == name));
        let mut tables = Vec::new();
        for (is_nft, is_used) in [(true, in_nft), (false, in_legacy)] {
            if is_used && let Some(program) = program_of(family, is_nft).await {
                tables.push(Self { program, is_nft, name });
            }
        }
        tables
    }

    /// Policies, chains and rules, as `iptables -S` prints them.
    pub async fn list(&self) -> Result<String, ProgramError> {
        let args = ["-w", LOCK_WAIT, "-t", self.name, "-S"];
        program::read_all(&self.program, &args, None, limits::PROGRAM, limits::PROXY_LISTING).await
    }

    /// Applies lines of `iptables-restore` as one transaction, and leaves all other rules alone.
    pub async fn apply(&self, lines: &[String]) -> Result<(), ProgramError> {
        if lines.is_empty() {
            return Ok(());
        }
        let (restore, text) =
            (format!("{}-restore", self.program), format!("*{}\n{}\nCOMMIT\n", self.name, lines.join("\n")));
        program::run(&restore, &["-w", LOCK_WAIT, "--noflush"], Some(text), limits::PROGRAM).await.map(drop)
    }
}

async fn program_of(family: Family, is_nft: bool) -> Option<String> {
    let plain = family.choose("iptables", "ip6tables");
    let specific = format!("{plain}-{}", if is_nft { "nft" } else { "legacy" });
    let name = specific.clone();
    if blocking::run(move || program::is_installed(&name)).await {
        return Some(specific);
    }
    // Distributions with a single backend install it under the plain name only.
    let version = program::run(plain, &["--version"], None, limits::PROGRAM).await.ok()?;
    (version.contains("nf_tables") == is_nft).then(|| plain.to_owned())
}

/// The rules of `chain` in a listing, each without `-A CHAIN `.
pub(super) fn rules<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    listing.lines().filter_map(|line| line.strip_prefix("-A ")?.strip_prefix(chain)?.strip_prefix(' ')).collect()
}
