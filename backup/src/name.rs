//! File names of backups, change segments and key records. The names alone describe the files, and sort by time.
//!
//! The history, the revision and the time span follow the server's name as tags, such as `_rev140`. Releases up to
//! `98433dc5` write none. They take the tags for a part of the name, so they restore these files and never prune them.

use std::fmt;
use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::fmt::strtime;
use jiff::tz::Offset;

const TIME: &str = "%Y%m%dT%H%M%SZ";
/// Change segments are many, so they have a directory of their own.
pub const CHANGES_DIR: &str = "changes/";
/// Internal. The directory of the key records.
#[doc(hidden)]
pub const KEYS_DIR: &str = "keys/";

const HISTORY_TAG: &str = "_h";
const REVISION_TAG: &str = "_rev";
const SPAN_TAG: &str = "_ms";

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
    /// Internal. Raft's history id, which every restore changes. `None` for the file of a release up to `98433dc5`, and
    /// for a backup before an upgrade.
    #[doc(hidden)]
    pub history: Option<u64>,
}

impl Origin {
    pub fn new(cluster: u32, server: &str) -> Self {
        let safe = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        Self { cluster, server: server.chars().take(100).map(safe).collect(), history: None }
    }

    /// Internal. Whether the same server of the same cluster wrote both files, in any history.
    #[doc(hidden)]
    pub fn is_same_server(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.server == other.server
    }

    fn parse(cluster: &str, server: &str) -> Option<Self> {
        let parse_history = |digits: &str| u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16);
        let (server, history) = take_tag(server, HISTORY_TAG, parse_history);
        Some(Self { history, ..Self::new(u32::from_str_radix(cluster, 16).ok()?, server) })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{}", self.cluster, self.server)?;
        match self.history {
            Some(history) => write!(f, "{HISTORY_TAG}{history:016x}"),
            None => Ok(()),
        }
    }
}

/// `20261227T110000Z-scheduled-1a2b3c4d-alpha_h5d1c07ab12345678_rev100.backup`
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct BackupName {
    /// The time of the state that it holds, rounded up to whole seconds: it holds nothing later.
    pub time: Timestamp,
    pub kind: Kind,
    pub origin: Origin,
    /// Internal. The revision of its snapshot. `None` for the file of a release up to `98433dc5`.
    #[doc(hidden)]
    pub revision: Option<i64>,
}

impl BackupName {
    pub fn new(time: Timestamp, kind: Kind, origin: Origin) -> Self {
        Self { time: whole_seconds(time), kind, origin, revision: None }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let [time, kind, cluster, server] = split(text.strip_suffix(".backup")?)?;
        let kind = [Kind::Scheduled, Kind::Manual, Kind::Upgrade, Kind::Rotation]
            .into_iter()
            .find(|known| known.as_str() == kind)?;
        let (server, revision) = take_tag(server, REVISION_TAG, parse_revision);
        let name = Self { time: parse_time(time)?, kind, origin: Origin::parse(cluster, server)?, revision };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-", self.time.strftime(TIME), self.kind.as_str())?;
        self.origin.write(f)?;
        if let Some(revision) = self.revision {
            write!(f, "{REVISION_TAG}{revision}")?;
        }
        f.write_str(".backup")
    }
}

/// `changes/20261227T110005Z-101-140-1a2b3c4d-alpha_h5d1c07ab12345678_ms1798369200500-1798369204500.changes`
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct SegmentName {
    /// When the segment was closed, in whole seconds: it holds nothing later.
    pub time: Timestamp,
    /// The revisions that it covers, both inclusive.
    pub first: i64,
    pub last: i64,
    pub origin: Origin,
    /// Internal. The first and last moment whose state its server can vouch for. `None` if it was catching up.
    #[doc(hidden)]
    pub span: Option<(Timestamp, Timestamp)>,
}

impl SegmentName {
    pub fn new(time: Timestamp, first: i64, last: i64, origin: Origin) -> Self {
        Self { time: whole_seconds(time), first, last, origin, span: None }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let [time, first, last, cluster, server] = split(text.strip_prefix(CHANGES_DIR)?.strip_suffix(".changes")?)?;
        let (server, span) = take_tag(server, SPAN_TAG, parse_span);
        let name = Self {
            time: parse_time(time)?,
            first: parse_revision(first)?,
            last: parse_revision(last)?,
            origin: Origin::parse(cluster, server)?,
            span,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CHANGES_DIR}{}-{}-{}-", self.time.strftime(TIME), self.first, self.last)?;
        self.origin.write(f)?;
        if let Some((from, to)) = self.span {
            write!(f, "{SPAN_TAG}{}-{}", from.as_millisecond(), to.as_millisecond())?;
        }
        f.write_str(".changes")
    }
}

/// Internal. `keys/20261227T110005Z-140-1a2b3c4d-alpha_h5d1c07ab12345678.keys`: a server's keys and settings.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeysName {
    /// The store's revision when it was written. It orders the records, also across restores.
    pub revision: i64,
    pub time: Timestamp,
    pub origin: Origin,
}

impl KeysName {
    pub fn new(time: Timestamp, revision: i64, origin: Origin) -> Self {
        Self { revision, time: whole_seconds(time), origin }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let [time, revision, cluster, server] = split(text.strip_prefix(KEYS_DIR)?.strip_suffix(".keys")?)?;
        let origin = Origin::parse(cluster, server)?;
        let name = Self { revision: parse_revision(revision)?, time: parse_time(time)?, origin };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for KeysName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KEYS_DIR}{}-{}-", self.time.strftime(TIME), self.revision)?;
        self.origin.write(f)?;
        f.write_str(".keys")
    }
}

/// Splits a tag with a valid value off the end of `text`.
fn take_tag<'a, T>(text: &'a str, tag: &str, parse: impl Fn(&str) -> Option<T>) -> (&'a str, Option<T>) {
    if let Some((rest, value)) = text.rsplit_once(tag)
        && let Some(value) = parse(value)
    {
        return (rest, Some(value));
    }
    (text, None)
}

/// Leaves room for arithmetic on a revision from a foreign file's name.
fn parse_revision(text: &str) -> Option<i64> {
    const REVISIONS: RangeInclusive<i64> = 0..=i64::MAX - 1;
    text.parse().ok().filter(|revision| REVISIONS.contains(revision))
}

fn parse_span(text: &str) -> Option<(Timestamp, Timestamp)> {
    let (from, to) = text.split_once('-')?;
    let from = Timestamp::from_millisecond(from.parse().ok()?).ok()?;
    let to = Timestamp::from_millisecond(to.parse().ok()?).ok()?;
    (from <= to).then_some((from, to))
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

    #[test]
    fn tags_round_trip_and_look_like_a_server_name_to_older_releases() {
        let time: Timestamp = "2026-12-27T11:00:00Z".parse().expect("time");
        let origin = Origin { history: Some(0xab), ..Origin::new(0x1a, "a_h1_rev") };

        let backup = BackupName { revision: Some(7), ..BackupName::new(time, Kind::Manual, origin.clone()) };
        assert_eq!(backup.to_string(), "20261227T110000Z-manual-0000001a-a_h1_rev_h00000000000000ab_rev7.backup");
        assert_eq!(BackupName::parse(&backup.to_string()), Some(backup));

        let segment = SegmentName { span: Some((time, time)), ..SegmentName::new(time, 5, 9, origin.clone()) };
        let text = segment.to_string();
        let [.., server] = split::<5>(text.strip_suffix(".changes").expect("suffix")).expect("parts");
        assert_eq!(Origin::new(0x1a, server).server, server);
        assert_eq!(SegmentName::parse(&text), Some(segment));

        let keys = KeysName::new(time, 9, origin);
        assert_eq!(KeysName::parse(&keys.to_string()), Some(keys));
    }
}
