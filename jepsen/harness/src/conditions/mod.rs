//! Lasting conditions: the slow disks, networks, name servers and CPUs that members have for a whole run. Faults happen
//! on top of them, and healing a fault does not end them.
//!
//! They are imposed from outside the members' processes, so they affect pintle and etcd alike.

pub(crate) mod cpu;
pub(crate) mod lookups;
pub(crate) mod syncs;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::evaluation::duration;
use crate::links::NetworkConditions;

const NONE: &str = "none";
/// With a longer delay, every request times out. It also catches `sync=100`, which would mean seconds.
const LONGEST_DELAY: Duration = Duration::from_secs(5);
/// The kernel's smallest quota is 1 ms in each period of 100 ms.
const LEAST_CPU_PER_THOUSAND: u32 = 10;

/// The conditions of a run, written as `sync=100ms,rtt=60ms,jitter=10ms,loss=1%,lookup=1s,cpu=5%` or `none`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Added to each `fsync` and `fdatasync`.
    pub sync: Duration,
    /// Between members. Clients have no delay.
    pub round_trip: Duration,
    /// The longest random extra delay of a packet.
    pub jitter: Duration,
    pub lost_per_thousand: u32,
    /// If it is not zero, members know each other by host names, whose lookup takes this long.
    pub lookup: Duration,
    /// Each member's share of one CPU.
    pub cpu_per_thousand: Option<u32>,
}

impl Conditions {
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Fails if this user cannot impose them.
    pub fn check_permissions(&self) -> Result<()> {
        let needs_root = !self.lookup.is_zero() || self.cpu_per_thousand.is_some();
        ensure!(!needs_root || nix::unistd::geteuid().is_root(), "the conditions lookup and cpu need root");
        Ok(())
    }

    /// The conditions of one direction of a link.
    pub(crate) fn network(&self) -> NetworkConditions {
        NetworkConditions {
            delay: self.round_trip / 2,
            spread: self.jitter,
            lost: self.lost_per_thousand,
            ..NetworkConditions::default()
        }
    }

    /// The extra time that a member gets to start or stop, which takes dozens of syncs and seconds of CPU time.
    pub(crate) fn start_allowance(&self) -> Duration {
        let computing = self.cpu_per_thousand.map_or(Duration::ZERO, |share| Duration::from_secs(5) * 1000 / share);
        self.sync * 100 + (self.round_trip + self.lookup) * 20 + computing
    }
}

impl FromStr for Conditions {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut conditions = Self::default();
        if text == NONE {
            return Ok(conditions);
        }

        for part in text.split(',').map(str::trim) {
            let (name, value) =
                part.split_once('=').with_context(|| format!("`{part}` is not NAME=VALUE, as in sync=100ms"))?;
            match name {
                "sync" => conditions.sync = parse_delay(value)?,
                "rtt" => conditions.round_trip = parse_delay(value)?,
                "jitter" => conditions.jitter = parse_delay(value)?,
                "lookup" => conditions.lookup = parse_delay(value)?,
                "loss" => conditions.lost_per_thousand = parse_per_thousand(value)?,
                "cpu" => {
                    let share = parse_per_thousand(value)?;
                    ensure!(share >= LEAST_CPU_PER_THOUSAND, "a member needs at least 1% of a CPU");
                    conditions.cpu_per_thousand = Some(share);
                }
                _ => bail!("there is no condition {name}; there are sync, rtt, jitter, lookup, loss, cpu"),
            }
        }
        Ok(conditions)
    }
}

impl fmt::Display for Conditions {
    /// Writes the conditions as they are parsed.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_none() {
            return formatter.write_str(NONE);
        }

        let mut parts = Vec::new();
        let delays = [("sync", self.sync), ("rtt", self.round_trip), ("jitter", self.jitter), ("lookup", self.lookup)];
        for (name, delay) in delays {
            if !delay.is_zero() {
                parts.push(format!("{name}={}ms", delay.as_nanos() as f64 / 1e6));
            }
        }
        for (name, share) in [("loss", self.lost_per_thousand), ("cpu", self.cpu_per_thousand.unwrap_or(0))] {
            if share > 0 {
                parts.push(format!("{name}={}%", f64::from(share) / 10.0));
            }
        }
        formatter.write_str(&parts.join(","))
    }
}

fn parse_delay(text: &str) -> Result<Duration> {
    let delay = duration(text)?;
    ensure!(delay <= LONGEST_DELAY, "{text} is longer than {} s; write a delay such as 100ms", LONGEST_DELAY.as_secs());
    Ok(delay)
}

fn parse_per_thousand(text: &str) -> Result<u32> {
    match text.strip_suffix('%').map(str::parse::<f64>) {
        Some(Ok(percent)) if percent == 0.0 || (0.1..=100.0).contains(&percent) => Ok((percent * 10.0).round() as u32),
        _ => bail!("{text} is no percentage from 0.1% to 100%"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_printed_as_they_are_parsed() {
        for text in ["none", "sync=700ms", "sync=0.5ms,rtt=130ms,jitter=10ms,lookup=1000ms,loss=0.5%,cpu=5%"] {
            assert_eq!(text.parse::<Conditions>().expect("conditions").to_string(), text);
        }
    }

    #[test]
    fn invalid_conditions_are_explained() {
        for (text, reason) in [
            ("", "is not NAME=VALUE"),
            ("disk=1s", "there is no condition disk"),
            ("sync=100", "longer than 5 s"),
            ("loss=5", "no percentage"),
            ("loss=NaN%", "no percentage"),
            ("cpu=0%", "at least 1%"),
        ] {
            let error = text.parse::<Conditions>().expect_err("invalid").to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
