//! Eviction signals (available memory, disk, inodes and PIDs) and their thresholds.
//!
//! Names and messages are the kubelet's. Its default disk thresholds are higher, and would evict pods from machines
//! that have run well for years.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use pintle_api::quantity::Quantity;

use crate::limits;

#[doc(hidden)]
pub use crate::compat::signals::*;

/// The thresholds for eviction and image garbage collection.
#[derive(Clone, Debug)]
pub struct Settings {
    pub thresholds: Thresholds,
    /// The high and low thresholds of image garbage collection, in percent of the image file system.
    pub images: (u8, u8),
    /// Soft eviction thresholds.
    pub soft: Soft,
}

/// Soft eviction thresholds, which act only after they have been crossed for a while.
#[derive(Clone, Debug, PartialEq)]
pub struct Soft {
    pub thresholds: Thresholds,
    /// How long each threshold may be crossed (the kubelet's `evictionSoftGracePeriod`).
    pub patience: BTreeMap<Signal, Duration>,
    /// The maximum termination grace period of a soft eviction, in seconds.
    pub grace: i64,
}

impl Soft {
    pub fn none() -> Self {
        Self { thresholds: Thresholds::none(), patience: BTreeMap::new(), grace: 0 }
    }
}

impl Settings {
    /// Returns settings that disable node-pressure eviction and image garbage collection.
    pub fn none() -> Self {
        Self { thresholds: Thresholds::none(), images: (100, 100), soft: Soft::none() }
    }

    pub(crate) fn is_none(&self) -> bool {
        self.thresholds == Thresholds::none() && self.images.0 >= 100 && self.soft == Soft::none()
    }
}

/// A resource that eviction reclaims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Memory,
    Disk,
    Pids,
}

/// An eviction signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Memory,
    /// `nodefs`: the file system with the pods' data.
    Disk,
    Inodes,
    /// `imagefs`: the file system with images and writable layers.
    ImageDisk,
    ImageInodes,
    /// Process and thread IDs.
    Pids,
}

struct Row {
    signal: Signal,
    name: &'static str,
    resource: Resource,
    /// The resource name in messages.
    called: &'static str,
    /// The default threshold.
    least: &'static str,
}

const ROWS: [Row; 6] = [
    Row {
        signal: Signal::Memory,
        name: "memory.available",
        resource: Resource::Memory,
        called: "memory",
        least: "100Mi",
    },
    Row {
        signal: Signal::Disk,
        name: "nodefs.available",
        resource: Resource::Disk,
        called: "ephemeral-storage",
        least: "5%",
    },
    Row { signal: Signal::Inodes, name: "nodefs.inodesFree", resource: Resource::Disk, called: "inodes", least: "5%" },
    Row {
        signal: Signal::ImageDisk,
        name: "imagefs.available",
        resource: Resource::Disk,
        called: "ephemeral-storage",
        least: "5%",
    },
    Row {
        signal: Signal::ImageInodes,
        name: "imagefs.inodesFree",
        resource: Resource::Disk,
        called: "inodes",
        least: "5%",
    },
    Row { signal: Signal::Pids, name: "pid.available", resource: Resource::Pids, called: "pids", least: "0" },
];

impl Signal {
    fn row(self) -> &'static Row {
        // Each signal has its row.
        ROWS.iter().find(|row| row.signal == self).unwrap_or(&ROWS[0])
    }

    pub fn resource(self) -> Resource {
        self.row().resource
    }

    pub fn called(self) -> &'static str {
        self.row().called
    }
}

/// The available and total amount of a signal: bytes, inodes or PIDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    pub left: u64,
    pub whole: u64,
}

pub type Observations = BTreeMap<Signal, Observation>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Amount {
    Absolute(u64),
    /// A percentage of the capacity.
    Percent(f64),
}

impl Amount {
    fn read(text: &str) -> Option<Self> {
        match text.strip_suffix('%') {
            Some(number) => {
                let percent = number.trim().parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent));
                percent.map(Self::Percent)
            }
            None => {
                text.parse::<Quantity>().ok().and_then(|amount| u64::try_from(amount.units()).ok()).map(Self::Absolute)
            }
        }
    }

    fn of(self, whole: u64) -> u64 {
        match self {
            Self::Absolute(amount) => amount,
            Self::Percent(percent) => (whole as f64 * percent / 100.0) as u64,
        }
    }
}

/// The minimum available amount for each signal.
#[derive(Clone, Debug, PartialEq)]
pub struct Thresholds(BTreeMap<Signal, Amount>);

/// A crossed threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub signal: Signal,
    pub least: u64,
    pub left: u64,
    /// The maximum grace period of a pod evicted for it, in seconds.
    pub grace: i64,
}

impl Thresholds {
    /// Returns thresholds that are never crossed.
    pub fn none() -> Self {
        Self(BTreeMap::new())
    }

    /// Entries that turn every signal off.
    pub fn off() -> BTreeMap<String, String> {
        ROWS.iter().map(|row| (row.name.to_owned(), "0".to_owned())).collect()
    }

    /// Parses `given`, with defaults for the other signals. A zero turns a signal off.
    ///
    /// # Errors
    /// A message that names the invalid entry.
    pub fn new(given: &BTreeMap<String, String>) -> Result<Self, String> {
        Self::with(given, true)
    }

    /// Parses `given`, without defaults.
    ///
    /// # Errors
    /// A message that names the invalid entry.
    pub fn only(given: &BTreeMap<String, String>) -> Result<Self, String> {
        Self::with(given, false)
    }

    fn with(given: &BTreeMap<String, String>, usual: bool) -> Result<Self, String> {
        if let Some(name) = given.keys().find(|name| ROWS.iter().all(|row| row.name != **name)) {
            let names: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
            return Err(format!("{name:?} is none of {}", names.join(", ")));
        }
        let mut amounts = BTreeMap::new();
        for row in &ROWS {
            let text = given.get(row.name).map_or(if usual { row.least } else { "0" }, |text| text.trim());
            if text == "0" {
                continue;
            }
            let wrong = || format!("{} is {text:?}; write an amount such as 500Mi, or a part such as 10%", row.name);
            amounts.insert(row.signal, Amount::read(text).ok_or_else(wrong)?);
        }
        Ok(Self(amounts))
    }

    /// Returns the signals that have a threshold, with their names.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, Signal)> {
        self.0.keys().map(|signal| (signal.row().name, *signal))
    }

    /// Returns the threshold of `signal` for a capacity of `whole`.
    pub fn least(&self, signal: Signal, whole: u64) -> u64 {
        self.0.get(&signal).map_or(0, |amount| amount.of(whole))
    }

    /// Returns the crossed thresholds.
    pub fn shortages(&self, observations: &Observations) -> Vec<Shortage> {
        let found = observations.iter().map(|(signal, observation)| Shortage {
            signal: *signal,
            least: self.least(*signal, observation.whole),
            left: observation.left,
            grace: limits::EVICTION_GRACE,
        });
        found.filter(|found| found.left < found.least).collect()
    }
}

/// Reads all signals, and skips those that cannot be read.
pub fn read(data: &Path, images: Option<&Path>) -> Observations {
    let mut observations = Observations::new();
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let (whole, left) = memory(&text("/proc/meminfo"));
    if whole > 0 {
        observations.insert(Signal::Memory, Observation { left, whole });
    }
    if let Some(observation) =
        processes(&text("/proc/sys/kernel/pid_max"), &text("/proc/sys/kernel/threads-max"), &text("/proc/loadavg"))
    {
        observations.insert(Signal::Pids, observation);
    }
    for (path, disk, inodes) in
        [(Some(data), Signal::Disk, Signal::Inodes), (images, Signal::ImageDisk, Signal::ImageInodes)]
    {
        let Some(found) = path.and_then(|path| nix::sys::statvfs::statvfs(path).ok()) else { continue };
        let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
        observations.insert(disk, Observation { left: bytes(found.blocks_available()), whole: bytes(found.blocks()) });
        // Some file systems allocate inodes dynamically, and report zero.
        if found.files() > 0 {
            observations.insert(inodes, Observation { left: found.files_available(), whole: found.files() });
        }
    }
    observations
}

/// Returns the PID capacity, and how much of it is available according to `/proc/loadavg`.
fn processes(numbers: &str, threads: &str, load: &str) -> Option<Observation> {
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let whole = number(numbers)?.min(number(threads)?);
    let there = number(load.split_ascii_whitespace().nth(3)?.split_once('/')?.1)?;
    Some(Observation { left: whole.saturating_sub(there), whole })
}

/// Parses the total and the available memory from `/proc/meminfo`.
pub fn memory(meminfo: &str) -> (u64, u64) {
    let of = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name));
        let kilobytes = line.and_then(|line| line.split_ascii_whitespace().next()?.parse::<u64>().ok());
        kilobytes.unwrap_or(0).saturating_mul(1024)
    };
    (of("MemTotal:"), of("MemAvailable:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(name: &str, amount: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), amount.to_owned())])
    }

    #[test]
    fn too_little_is_an_amount_or_a_part() {
        let observation = |left, whole| Observation { left, whole };
        let observations = Observations::from([
            (Signal::Memory, observation(99 << 20, 4 << 30)),
            (Signal::Disk, observation(4, 100)),
            (Signal::Inodes, observation(9, 100)),
        ]);
        let short = |thresholds: Thresholds| {
            thresholds.shortages(&observations).iter().map(|found| found.signal).collect::<Vec<_>>()
        };
        assert_eq!(short(Thresholds::new(&BTreeMap::new()).expect("the usual")), [Signal::Memory, Signal::Disk]);
        assert_eq!(short(Thresholds::new(&given("memory.available", "0")).expect("off")), [Signal::Disk]);
        assert_eq!(short(Thresholds::new(&given("nodefs.available", "3.5%")).expect("less")), [Signal::Memory]);
        assert_eq!(short(Thresholds::none()), []);
        assert_eq!(Thresholds::new(&Thresholds::off()), Ok(Thresholds::none()));
    }

    #[test]
    fn a_wrong_entry_is_named() {
        for (name, amount, want) in [
            ("memory", "1Gi", "\"memory\" is none of memory.available, "),
            ("memory.available", "much", "memory.available is \"much\""),
            ("memory.available", "-1", "memory.available is \"-1\""),
            ("nodefs.available", "101%", "nodefs.available is \"101%\""),
        ] {
            let error = Thresholds::new(&given(name, amount)).expect_err(name);
            assert!(error.starts_with(want), "{error}");
        }
    }

    #[test]
    fn the_machine_is_read() {
        let observations = read(Path::new("/"), None);
        assert!(observations[&Signal::Memory].whole > 0 && observations[&Signal::Disk].whole > 0, "{observations:?}");
        assert_eq!(memory("MemTotal: 100 kB\nMemFree: 1 kB\nMemAvailable:   40 kB\n"), (102_400, 40_960));
        assert_eq!(memory("MemTotal: many kB"), (0, 0));
        assert!(observations[&Signal::Pids].left > 0);
        assert_eq!(
            processes("32768\n", "1000\n", "0.1 0.2 0.3 2/400 77\n"),
            Some(Observation { left: 600, whole: 1000 })
        );
        assert_eq!(processes("32768", "1000", ""), None);
    }
}
