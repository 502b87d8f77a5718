//! IP families (IPv4 and IPv6), for everything that dual-stack has once per family: CIDRs, Service addresses,
//! EndpointSlices, rules.
//!
//! Invariant: a dual-stack setting is one comma-separated string with IPv4 first, as in Kubernetes' flags.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    #[default]
    V4,
    V6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The name used in `ipFamilies` and `addressType`.
    pub fn name(self) -> &'static str {
        self.choose("IPv4", "IPv6")
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.name() == name)
    }

    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The family of an address or a network as it is written.
    pub fn of_text(text: &str) -> Self {
        if text.contains(':') { Self::V6 } else { Self::V4 }
    }

    /// The primary family of a setting: IPv6 only if it has no IPv4.
    pub fn primary(setting: &str) -> Self {
        parts(setting).next().map_or(Self::V4, Self::of_text)
    }

    pub fn choose<T>(self, v4: T, v6: T) -> T {
        if self == Self::V4 { v4 } else { v6 }
    }

    /// This family's part of a setting such as `10.244.0.0/16,fd00:10:244::/56`.
    pub fn part(self, setting: &str) -> Option<&str> {
        parts(setting).find(|part| Self::of_text(part) == self)
    }

    /// The address of this family for a [`number`]. Bits that do not fit are dropped.
    pub fn address(self, number: u128) -> IpAddr {
        self.choose(Ipv4Addr::from(number as u32).into(), Ipv6Addr::from(number).into())
    }
}

impl fmt::Display for Family {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// The addresses or networks of a setting.
pub fn parts(setting: &str) -> impl Iterator<Item = &str> {
    setting.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// An address as an integer, for arithmetic.
pub fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u32::from(address).into(),
        IpAddr::V6(address) => address.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_has_a_part_for_each_family() {
        let both = |setting| Family::ALL.map(|family| family.part(setting));
        assert_eq!(both("10.0.0.0/8, fd00::/64"), [Some("10.0.0.0/8"), Some("fd00::/64")]);
        assert_eq!(both("10.0.0.0/8"), [Some("10.0.0.0/8"), None]);
        assert_eq!(both(""), [None, None]);
    }
}
