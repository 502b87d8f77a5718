//! Which pod network each node gets: the lowest free block of the cluster's range. Pure.
//!
//! Invariant: two nodes never get overlapping blocks, as long as each plan sees the blocks given before.

use std::collections::BTreeSet;

use ipnet::IpNet;
use pintle_api::family::{self, Family};

/// Prefix bits of a node's block of IPv6 addresses, as in Kubernetes.
const BLOCK_V6: u8 = 64;
/// A range has at most two to the power of this many blocks.
const BLOCK_BITS: u8 = 16;

/// The pod network of the cluster, cut into blocks for the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    first: Blocks,
    /// With dual stack, IPv6.
    second: Option<Blocks>,
}

/// The network of one family, cut into blocks of `block` prefix bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Blocks {
    network: IpNet,
    block: u8,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RangeError {
    #[error("{0:?} is not a network such as 10.244.0.0/16 or fd00:244::/56, or both with a comma between")]
    Syntax(String),
    #[error("a node's block of /{block} does not fit into /{prefix}")]
    Block { prefix: u8, block: u8 },
}

impl Range {
    /// `cidr` is an IPv4 network with blocks of `block` prefix bits, an IPv6 network, or both with a comma between.
    ///
    /// # Errors
    /// [`RangeError`] if `cidr` is something else, or smaller than one block.
    pub fn new(cidr: &str, block: u8) -> Result<Self, RangeError> {
        let cidrs: Option<Vec<IpNet>> = family::parts(cidr).map(parse).collect();
        let (first, second) = match cidrs.as_deref() {
            Some([only]) => (*only, None),
            Some([v4 @ IpNet::V4(_), v6 @ IpNet::V6(_)]) => (*v4, Some(*v6)),
            _ => return Err(RangeError::Syntax(cidr.to_owned())),
        };
        let cut = |network: IpNet| Blocks::new(network, Family::of(network.addr()).choose(block, BLOCK_V6));
        Ok(Self { first: cut(first)?, second: second.map(cut).transpose()? })
    }

    /// Blocks for `count` nodes that have none, given the ones in use; fewer if the range is exhausted. With dual stack
    /// a node gets two, with a comma between.
    pub fn assign<'a>(&self, used: impl IntoIterator<Item = &'a str>, count: usize) -> Vec<String> {
        let used: Vec<IpNet> = used.into_iter().flat_map(family::parts).filter_map(parse).collect();
        let first = self.first.free(&used).take(count);
        match self.second {
            Some(v6) => first.zip(v6.free(&used)).map(|(v4, v6)| format!("{v4},{v6}")).collect(),
            None => first.collect(),
        }
    }
}

impl Blocks {
    fn new(network: IpNet, block: u8) -> Result<Self, RangeError> {
        let prefix = network.prefix_len();
        let is_huge = network.addr().is_ipv4() && block.saturating_sub(prefix) > BLOCK_BITS;
        if block < prefix || block > network.max_prefix_len() - 2 || is_huge {
            return Err(RangeError::Block { prefix, block });
        }
        Ok(Self { network, block })
    }

    /// The blocks that none of the `used` networks touches, the lowest first.
    fn free(self, used: &[IpNet]) -> impl Iterator<Item = String> {
        let Self { network, block } = self;
        let (base, shift) = (family::number(network.network()), network.max_prefix_len() - block);
        let count = 1u128 << (block - network.prefix_len()).min(BLOCK_BITS);
        let index = |address| (family::number(address).saturating_sub(base) >> shift).min(count);
        let touching = used.iter().filter(|other| network.contains(*other) || other.contains(&network));
        let taken: BTreeSet<u128> =
            touching.flat_map(|other| index(other.network())..=index(other.broadcast())).collect();
        let free = (0..count).filter(move |index| !taken.contains(index));
        free.map(move |index| format!("{}/{block}", Family::of(network.addr()).address(base + (index << shift))))
    }
}

fn parse(cidr: &str) -> Option<IpNet> {
    cidr.parse::<IpNet>().ok().filter(|network| network.prefix_len() > 0).map(|network| network.trunc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(range: &str, used: &[&str], count: usize, want: &[&str]) {
        let range = Range::new(range, 24).expect("range");
        assert_eq!(range.assign(used.iter().copied(), count), want);
    }

    #[test]
    fn lowest_free_blocks_are_allocated() {
        check("fd00::/56", &["fd00::/64"], 1, &["fd00:0:0:1::/64"]);
        check("10.244.0.0/16", &[], 2, &["10.244.0.0/24", "10.244.1.0/24"]);
        check("10.244.0.0/16", &["10.244.0.0/24", "10.244.2.0/24"], 2, &["10.244.1.0/24", "10.244.3.0/24"]);
    }

    #[test]
    fn larger_and_foreign_blocks_are_respected() {
        check("10.244.0.0/16", &["10.244.0.0/22", "192.168.0.0/24", "nonsense"], 1, &["10.244.4.0/24"]);
    }

    #[test]
    fn exhausted_range_allocates_nothing() {
        check("10.244.0.0/24", &["10.244.0.0/24"], 3, &[]);
    }

    #[test]
    fn ranges_smaller_than_a_block_are_rejected() {
        assert!(matches!(Range::new("10.244.0.0/25", 24), Err(RangeError::Block { .. })));
        assert!(matches!(Range::new("10.244.0.0", 24), Err(RangeError::Syntax(_))));
        assert!(matches!(Range::new("10.244.0.0/40", 24), Err(RangeError::Syntax(_))));
    }

    #[test]
    fn dual_stack_node_gets_a_block_of_each_family_or_none() {
        let used = ["10.244.0.0/24", "10.244.1.0/24,fd00::/64"];
        check("10.244.0.0/16,fd00::/63", &used, 2, &["10.244.2.0/24,fd00:0:0:1::/64"]);
        check("10.244.0.0/16,fd00::/8", &["fd00::/9"], 1, &[]);
        assert!(matches!(Range::new("10.244.0.0/16,fd00::/80", 24), Err(RangeError::Block { .. })));
    }
}
