//! Ranges of addresses or ports. An interval set must not have overlapping elements, so they are merged here. No I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use pintle_api::family::Family;

/// The first and the last value.
pub(crate) type Range = (u128, u128);

pub(crate) fn of_network(network: &IpNet) -> Range {
    let number = |address| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    (number(network.network()), number(network.broadcast()))
}

pub(crate) fn all_addresses(family: Family) -> Range {
    (0, family.choose(u32::MAX.into(), u128::MAX))
}

/// Sorts `ranges`, and joins those that overlap or touch.
pub(crate) fn merged(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let joins = next.0 <= kept.1.saturating_add(1);
        if joins {
            kept.1 = kept.1.max(next.1);
        }
        joins
    });
    ranges
}

/// The addresses of a range that are in none of `except`.
pub(crate) fn without((first, last): Range, except: &[IpNet]) -> Vec<Range> {
    let (mut next, mut rest) = (Some(first), Vec::new());
    let holes = merged(except.iter().map(of_network).collect());
    for (from, to) in holes.into_iter().filter(|(from, to)| *from <= last && *to >= first) {
        rest.extend(next.filter(|next| *next < from).map(|next| (next, from - 1)));
        next = to.checked_add(1);
    }
    rest.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
    rest
}

/// Formats a range of addresses for nft.
pub(crate) fn addresses(family: Family, range: Range) -> String {
    format(range, |number| match u32::try_from(number) {
        Ok(number) if family == Family::V4 => Ipv4Addr::from_bits(number).to_string(),
        _ => Ipv6Addr::from_bits(number).to_string(),
    })
}

/// Formats a range of ports for nft.
pub(crate) fn ports(range: Range) -> String {
    format(range, |number| number.to_string())
}

fn format((first, last): Range, text: impl Fn(u128) -> String) -> String {
    if first == last { text(first) } else { format!("{}-{}", text(first), text(last)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rest(network: &str, except: &[&str]) -> String {
        let parse = |text: &str| text.parse::<IpNet>().expect("a network");
        let (network, except): (_, Vec<IpNet>) = (parse(network), except.iter().copied().map(parse).collect());
        let texts = without(of_network(&network), &except)
            .into_iter()
            .map(|range| addresses(Family::of(network.addr()), range));
        texts.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn exceptions_are_cut_out_of_a_network() {
        assert_eq!(rest("10.0.0.7/8", &[]), "10.0.0.0-10.255.255.255");
        assert_eq!(
            rest("10.0.0.0/24", &["10.0.0.128/25", "10.0.0.1/32", "10.0.0.130/32"]),
            "10.0.0.0 10.0.0.2-10.0.0.127"
        );
        assert_eq!(rest("10.0.0.0/24", &["9.0.0.0/8", "10.0.0.0/25", "11.0.0.0/8"]), "10.0.0.128-10.0.0.255");
        assert_eq!(rest("10.0.0.0/24", &["10.0.0.0/8"]), "");
        assert_eq!(rest("::/0", &["::/127", "8000::/1"]), "::2-7fff:ffff:ffff:ffff:ffff:ffff:ffff:ffff");
    }

    #[test]
    fn ranges_that_overlap_or_touch_are_merged() {
        assert_eq!(merged(vec![(92, 99), (80, 80), (90, 95), (93, 94), (100, 100)]), [(80, 80), (90, 100)]);
        assert_eq!(merged(vec![(0, u128::MAX), (5, 6)]), [(0, u128::MAX)]);
    }
}
