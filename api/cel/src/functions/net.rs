//! The IP and CIDR libraries. Zones and IPv4-mapped IPv6 addresses are rejected.

use std::fmt;
use std::net::IpAddr;

use super::{Row, library_value, strings::string};
use crate::fault::{Fault, Outcome};
use crate::value::{Special, Value};

pub(super) const TABLE: &[Row] = &[
    ("ip", "string_to_ip(string) IP; CIDR.cidr_ip() IP", |_, args| match &args[0] {
        Value::String(text) => Ok(Special::Ip(Ip::parse(text)?).into()),
        _ => cidr(args, 0).map(|cidr| Special::Ip(cidr.address).into()),
    }),
    ("isIP", "is_ip(string) bool", |_, args| Ok(Value::Bool(Ip::parse(string(args, 0)?).is_ok()))),
    ("ip.isCanonical", "ip_is_canonical(string) bool", |_, args| {
        let text = string(args, 0)?;
        Ok(Value::Bool(Ip::parse(text)?.to_string() == text))
    }),
    ("family", "IP.ip_family() int", |_, args| ip(args, 0).map(|ip| Value::Int(if ip.0.is_ipv4() { 4 } else { 6 }))),
    ("isUnspecified", "IP.ip_is_unspecified() bool", |_, args| is(args, |ip| ip.is_unspecified())),
    ("isLoopback", "IP.ip_is_loopback() bool", |_, args| is(args, |ip| ip.is_loopback())),
    ("isLinkLocalMulticast", "IP.ip_is_link_local_multicast() bool", |_, args| is(args, is_link_local_multicast)),
    ("isLinkLocalUnicast", "IP.ip_is_link_local_unicast() bool", |_, args| is(args, is_link_local_unicast)),
    ("isGlobalUnicast", "IP.ip_is_global_unicast() bool", |_, args| {
        is(args, |ip| {
            let broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
            !(broadcast || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local_unicast(ip))
        })
    }),
    ("cidr", "string_to_cidr(string) CIDR", |_, args| match Cidr::parse(string(args, 0)?) {
        Ok(cidr) => Ok(Special::Cidr(cidr).into()),
        Err(reason) => Err(format!("network address parse error during conversion from string: {reason}").into()),
    }),
    ("isCIDR", "is_cidr(string) bool", |_, args| Ok(Value::Bool(Cidr::parse(string(args, 0)?).is_ok()))),
    ("containsIP", "CIDR.cidr_contains_ip_string(string) bool; CIDR.cidr_contains_ip_ip(IP) bool", |_, args| {
        let address = match &args[1] {
            Value::String(text) => Ip::parse(text)?,
            _ => ip(args, 1)?,
        };
        Ok(Value::Bool(cidr(args, 0)?.contains(address)))
    }),
    ("containsCIDR", "CIDR.cidr_contains_cidr_string(string) bool; CIDR.cidr_contains_cidr(CIDR) bool", |_, args| {
        let inner = match &args[1] {
            Value::String(text) => Cidr::parse(text).map_err(|reason| {
                Fault::failed(format!("network address parse error during conversion from string: {reason}"))
            })?,
            _ => cidr(args, 1)?,
        };
        let outer = cidr(args, 0)?;
        Ok(Value::Bool(outer.prefix <= inner.prefix && outer.contains(inner.address)))
    }),
    ("prefixLength", "CIDR.cidr_prefix_length() int", |_, args| {
        cidr(args, 0).map(|cidr| Value::Int(i64::from(cidr.prefix)))
    }),
    ("masked", "CIDR.cidr_masked() CIDR", |_, args| {
        cidr(args, 0).map(|cidr| Special::Cidr(Cidr { address: cidr.network(), ..cidr }).into())
    }),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ip(pub IpAddr);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    pub address: Ip,
    pub prefix: u8,
}

fn ip(args: &[Value<'_>], at: usize) -> Result<Ip, Fault> {
    match library_value(args, at) {
        Some(Special::Ip(ip)) => Ok(*ip),
        _ => Err(Fault::no_such_overload()),
    }
}

fn cidr(args: &[Value<'_>], at: usize) -> Result<Cidr, Fault> {
    match library_value(args, at) {
        Some(Special::Cidr(cidr)) => Ok(*cidr),
        _ => Err(Fault::no_such_overload()),
    }
}

fn is<'a>(args: &[Value<'a>], holds: impl Fn(IpAddr) -> bool) -> Outcome<'a> {
    ip(args, 0).map(|ip| Value::Bool(holds(ip.0)))
}

fn is_link_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_link_local_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

impl Ip {
    fn parse(text: &str) -> Result<Self, Fault> {
        match text.parse::<IpAddr>() {
            Ok(IpAddr::V6(ip)) if ip.to_ipv4_mapped().is_some() => {
                Err(format!("IPv4-mapped IPv6 address {text:?} is not allowed").into())
            }
            Ok(ip) => Ok(Self(ip)),
            Err(_) => match text.split_once('%') {
                Some((address, zone)) if !zone.is_empty() && address.parse::<std::net::Ipv6Addr>().is_ok() => {
                    Err(format!("IP address {text:?} with zone value is not allowed").into())
                }
                _ => {
                    let reason = format!("ParseAddr({text:?}): unable to parse IP");
                    Err(format!("IP Address {text:?} parse error during conversion from string: {reason}").into())
                }
            },
        }
    }

    pub fn bytes(self) -> u64 {
        if self.0.is_ipv4() { 4 } else { 16 }
    }

    /// The address bits, left-aligned.
    fn bits(self) -> u128 {
        match self.0 {
            IpAddr::V4(ip) => u128::from(ip.to_bits()) << 96,
            IpAddr::V6(ip) => ip.to_bits(),
        }
    }
}

impl fmt::Display for Ip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Cidr {
    fn parse(text: &str) -> Result<Self, String> {
        let wrong = |reason: &str| {
            format!("network address parse error during conversion from string: netip.ParsePrefix({text:?}): {reason}")
        };
        let (address, bits) = text.rsplit_once('/').ok_or_else(|| wrong("no '/'"))?;
        let address: IpAddr =
            address.parse().map_err(|_| wrong(&format!("ParseAddr({address:?}): unable to parse IP")))?;
        let most = if address.is_ipv4() { 32 } else { 128 };
        let plain = bits == "0" || (!bits.starts_with('0') && bits.bytes().all(|byte| byte.is_ascii_digit()));
        let prefix = bits
            .parse::<u8>()
            .ok()
            .filter(|_| plain)
            .ok_or_else(|| wrong(&format!("bad bits after slash: {bits:?}")))?;
        if prefix > most {
            return Err(wrong("prefix length out of range"));
        }
        if matches!(address, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some()) {
            return Err(format!("IPv4-mapped IPv6 address {text:?} is not allowed"));
        }
        Ok(Self { address: Ip(address), prefix })
    }

    fn mask(self) -> u128 {
        u128::MAX.checked_shl(128 - u32::from(self.prefix)).unwrap_or(0)
    }

    fn contains(self, ip: Ip) -> bool {
        ip.0.is_ipv4() == self.address.0.is_ipv4() && (ip.bits() ^ self.address.bits()) & self.mask() == 0
    }

    fn network(self) -> Ip {
        let bits = self.address.bits() & self.mask();
        Ip(match self.address.0 {
            IpAddr::V4(_) => IpAddr::V4(((bits >> 96) as u32).into()),
            IpAddr::V6(_) => IpAddr::V6(bits.into()),
        })
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}
