//! Internal. Certificate serial numbers that record the time of issue, in milliseconds since 1970.
//!
//! `notBefore` is backdated, so it cannot tell a certificate issued just after a revocation from one issued before it.

const MAGIC: &[u8; 4] = b"pntl";

pub fn encode(issued_millis: u64, random: [u8; 10]) -> Vec<u8> {
    [&MAGIC[..], &issued_millis.to_be_bytes()[2..], &random].concat()
}

/// `None` for a serial number of another issuer.
pub fn issued_millis(serial: &[u8]) -> Option<u64> {
    let rest = serial.strip_prefix(MAGIC).filter(|rest| rest.len() == 16)?;
    Some(rest[..6].iter().fold(0, |millis, byte| millis << 8 | u64::from(*byte)))
}
