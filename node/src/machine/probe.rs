//! Reads machine info and capacity. Unreadable values stay empty: a node with an unknown OS name still runs pods.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use k8s_openapi::api::core::v1::NodeSystemInfo;
use pintle_api::quantity::Quantity;

use crate::cgroups::hugepages::PageSize;
use crate::pressure_signals::{self, Signal, Thresholds};

/// Facts that do not change while the agent runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Machine {
    /// Whole CPUs.
    pub cpus: usize,
    /// Bytes.
    pub memory: u64,
    /// Bytes of the file system the pods' data is on.
    pub storage: u64,
    /// Bytes of huge pages that pods may request, by page size. They are part of `memory`.
    pub(crate) huge_pages: BTreeMap<PageSize, i64>,
    pub info: NodeSystemInfo,
}

fn first_line(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().lines().next().unwrap_or_default().trim().to_owned()
}

/// `PRETTY_NAME` in the text of /etc/os-release.
fn os_name(release: &str) -> String {
    let line = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    line.unwrap_or_default().trim_matches('"').to_owned()
}

impl Machine {
    /// Reads the running machine; `data_dir` names the file system of the pods' data.
    pub fn read(data_dir: &Path) -> Self {
        let stats = nix::sys::statvfs::statvfs(data_dir).ok();
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let info = NodeSystemInfo {
            architecture: architecture.to_owned(),
            boot_id: first_line("/proc/sys/kernel/random/boot_id"),
            kernel_version: first_line("/proc/sys/kernel/osrelease"),
            kubelet_version: format!(
                "{}+pintle{}",
                pintle_api::KUBERNETES_VERSION,
                pintle_base::build::version_as_metadata()
            ),
            machine_id: first_line("/etc/machine-id"),
            operating_system: "linux".to_owned(),
            os_image: os_name(&fs::read_to_string("/etc/os-release").unwrap_or_default()),
            system_uuid: first_line("/sys/class/dmi/id/product_uuid"),
            ..NodeSystemInfo::default()
        };
        Self {
            cpus: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            memory: pressure_signals::memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default()).0,
            storage: stats.map_or(0, |stats| stats.blocks().saturating_mul(stats.fragment_size())),
            huge_pages: BTreeMap::new(),
            info,
        }
    }

    /// Returns the node's capacity. Amounts in `given` override the machine's own.
    pub fn capacity(&self, max_pods: usize, given: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let own = [
            ("cpu", self.cpus.to_string()),
            ("memory", format!("{}Ki", self.memory / 1024)),
            ("ephemeral-storage", format!("{}Ki", self.storage / 1024)),
            ("pods", max_pods.to_string()),
        ];
        let mut capacity: BTreeMap<String, String> =
            own.into_iter().map(|(name, amount)| (name.to_owned(), amount)).collect();
        let pools = self.huge_pages.iter();
        capacity.extend(pools.map(|(size, bytes)| (size.resource(), Quantity::from_bytes(*bytes).to_string())));
        capacity.extend(given.clone());
        capacity
    }
}

/// Returns the node allocatable: `capacity` minus reservations and hard eviction thresholds. Huge pages are subtracted
/// from memory.
pub fn allocatable(
    capacity: &BTreeMap<String, String>,
    reserved: &BTreeMap<String, String>,
    thresholds: &Thresholds,
) -> BTreeMap<String, String> {
    let of = |text: &String| text.parse::<Quantity>().unwrap_or(Quantity::ZERO);
    let pools = capacity.iter().filter(|(name, _)| PageSize::of_resource(name).is_some());
    let huge_pages = pools.fold(Quantity::ZERO, |sum, (_, bytes)| sum.plus(of(bytes)));
    let left = |(name, text): (&String, &String)| {
        let whole = of(text);
        let signal = match name.as_str() {
            "memory" => Some(Signal::Memory),
            "ephemeral-storage" => Some(Signal::Disk),
            _ => None,
        };
        let units = u64::try_from(whole.units()).unwrap_or(0);
        let least = signal.map_or(0, |signal| thresholds.least(signal, units));
        let taken = reserved.get(name).map_or(Quantity::ZERO, of);
        let taken = if name == "memory" { taken.plus(huge_pages) } else { taken };
        if least == 0 && taken.is_zero() {
            return (name.clone(), text.clone());
        }
        let left = whole.minus(taken).minus(Quantity::from_bytes(i64::try_from(least).unwrap_or(i64::MAX)));
        (name.clone(), left.max(Quantity::ZERO).to_string())
    };
    capacity.iter().map(left).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_the_kernel() {
        assert_eq!(
            os_name("NAME=x\nPRETTY_NAME=\"Debian GNU/Linux 12 (bookworm)\"\n"),
            "Debian GNU/Linux 12 (bookworm)"
        );
        let machine = Machine::read(Path::new("/"));
        assert!(
            machine.cpus > 0 && machine.memory > 0 && machine.storage > 0 && !machine.info.kernel_version.is_empty()
        );
        let of = |entries: &[(&str, &str)]| {
            entries.iter().map(|(name, amount)| ((*name).to_owned(), (*amount).to_owned())).collect::<BTreeMap<_, _>>()
        };
        let capacity = of(&[("cpu", "2"), ("memory", "4194304Ki"), ("ephemeral-storage", "100Gi"), ("pods", "110")]);
        assert_eq!(allocatable(&capacity, &BTreeMap::new(), &Thresholds::none()), capacity);
        let left = allocatable(
            &capacity,
            &of(&[("cpu", "100m"), ("memory", "1Gi")]),
            &Thresholds::new(&BTreeMap::new()).expect("usual"),
        );
        assert_eq!(left, of(&[("cpu", "1900m"), ("memory", "2972Mi"), ("ephemeral-storage", "95Gi"), ("pods", "110")]));
        let given = BTreeMap::from([("cpu".to_owned(), "64".to_owned())]);
        assert_eq!(machine.capacity(110, &given)["cpu"], "64");
    }

    #[test]
    fn huge_pages_are_offered_and_taken_from_the_memory() {
        let huge_pages = BTreeMap::from([(PageSize(2 << 20), 64 << 20), (PageSize(1 << 30), 0)]);
        let capacity = Machine { memory: 1 << 30, huge_pages, ..Machine::default() }.capacity(1, &BTreeMap::new());
        let left = allocatable(&capacity, &BTreeMap::new(), &Thresholds::none());
        assert_eq!(["memory", "hugepages-2Mi", "hugepages-1Gi"].map(|name| &left[name]), ["960Mi", "64Mi", "0"]);
    }
}
