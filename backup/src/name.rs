//! File names of backups and change segments. The names alone describe the files, and sort by time.

use std::fmt;

use jiff::Timestamp;
use jiff::fmt::strtime;
use jiff::tz::Offset;

const TIME: &str = "%Y%m%dT%H%M%SZ";
/// Change segments are many, so they have a directory of their own.
pub const CHANGES_DIR: &str = "changes/";

/// Why a backup was taken. Each kind has its own retention, so that one cannot push out another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    Scheduled,
    Manual,
    /// Taken before the first write of a new pintle version.
    Upgrade,
    /// After a phase of a key rotation.
    Rotation,
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Manual => "manual",
            Self::Upgrade => "upgrade",
            Self::Rotation => "rotation",
        }
    }
}

/// The cluster and server that wrote a file. Servers and clusters may share a target, and each prunes only its own
/// files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Origin {
    /// The same for all servers of a cluster, also after a restore.
    pub cluster: u32,
    pub server: String,
}

impl Origin {
    pub fn new(cluster: u32, server: &str) -> Self {
        let safe = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        Self { cluster, server: server.chars().take(100).map(safe).collect() }
    }

    fn parse(cluster: &str, server: &str) -> Option<Self> {
        Some(Self::new(u32::from_str_radix(cluster, 16).ok()?, server))
    }
}

/// `20261227T110000Z-scheduled-1a2b3c4d-alpha.backup`
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct BackupName {
    /// When the backup was complete, in whole seconds: it holds nothing later.
    pub time: Timestamp,
    pub kind: Kind,
    pub origin: Origin,
}

impl BackupName {
    pub fn new(time: Timestamp, kind: Kind, origin: Origin) -> Self {
        Self { time: whole_seconds(time), kind, origin }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let [time, kind, cluster, server] = split(text.strip_suffix(".backup")?)?;
        let kind = [Kind::Scheduled, Kind::Manual, Kind::Upgrade, Kind::Rotation]
            .into_iter()
            .find(|known| known.as_str() == kind)?;
        let name = Self { time: parse_time(time)?, kind, origin: Origin::parse(cluster, server)? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Origin { cluster, server } = &self.origin;
        write!(f, "{}-{}-{cluster:08x}-{server}.backup", self.time.strftime(TIME), self.kind.as_str())
    }
}

/// `changes/20261227T110005Z-101-140-1a2b3c4d-alpha.changes`
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct SegmentName {
    /// When the segment was closed, in whole seconds: it holds nothing later.
    pub time: Timestamp,
    /// The revisions that it covers, both inclusive.
    pub first: i64,
    pub last: i64,
    pub origin: Origin,
}

impl SegmentName {
    pub fn new(time: Timestamp, first: i64, last: i64, origin: Origin) -> Self {
        Self { time: whole_seconds(time), first, last, origin }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let [time, first, last, cluster, server] = split(text.strip_prefix(CHANGES_DIR)?.strip_suffix(".changes")?)?;
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        let name = Self { time: parse_time(time)?, first, last, origin: Origin::parse(cluster, server)? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { time, first, last, origin: Origin { cluster, server } } = self;
        write!(f, "{CHANGES_DIR}{}-{first}-{last}-{cluster:08x}-{server}.changes", time.strftime(TIME))
    }
}

/// Rounds up to a whole second.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second() + i64::from(time.subsec_nanosecond() > 0)).unwrap_or(time)
}

fn parse_time(text: &str) -> Option<Timestamp> {
    Offset::UTC.to_timestamp(strtime::parse(TIME, text).ok()?.to_datetime().ok()?).ok()
}

/// The last part may contain dashes.
fn split<const N: usize>(text: &str) -> Option<[&str; N]> {
    text.splitn(N, '-').collect::<Vec<_>>().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_stay_within_their_directory() {
        let time: Timestamp = "2026-12-27T10:59:59.2Z".parse().expect("time");
        let backup = BackupName::new(time, Kind::Manual, Origin::new(0x1a, "a-1/../b"));
        assert_eq!(backup.to_string(), "20261227T110000Z-manual-0000001a-a-1_.._b.backup");
        assert_eq!(BackupName::parse(&backup.to_string()), Some(backup));
        let segment = SegmentName::new(time, 5, 9, Origin::new(0x1a, "a-1"));
        assert_eq!(SegmentName::parse(&segment.to_string()), Some(segment));
        for foreign in ["notes.backup", "20261227T110000Z-manual-0000001a-../x.backup", "20261227T110000Z-x-1-a.backup"]
        {
            assert_eq!(BackupName::parse(foreign), None, "{foreign}");
        }
    }
}
