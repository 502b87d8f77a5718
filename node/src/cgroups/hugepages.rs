//! Reads the kernel's huge page pools, and converts between the names of page sizes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use pintle_api::quantity::Quantity;

/// The kernel's directory with one entry for each page size.
pub(crate) const POOLS: &str = "/sys/kernel/mm/hugepages";

/// The size of a huge page in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageSize(pub(crate) i64);

impl PageSize {
    /// The size that a resource such as `hugepages-2Mi` names.
    pub(crate) fn of_resource(name: &str) -> Option<Self> {
        let bytes = name.strip_prefix("hugepages-")?.parse::<Quantity>().ok()?.units();
        (bytes > 0).then_some(Self(bytes))
    }

    /// For example `hugepages-2Mi`.
    pub(crate) fn resource(self) -> String {
        format!("hugepages-{}", Quantity::from_bytes(self.0))
    }

    /// For example `2MB`, as in the names of cgroup files and in CRI.
    pub(crate) fn kernel_name(self) -> String {
        match self.0 {
            bytes if bytes >= 1 << 30 => format!("{}GB", bytes >> 30),
            bytes if bytes >= 1 << 20 => format!("{}MB", bytes >> 20),
            bytes => format!("{}KB", bytes >> 10),
        }
    }
}

/// Reads the bytes in each pool below `directory`.
pub(crate) fn pools(directory: &Path) -> BTreeMap<PageSize, i64> {
    let pool = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let size = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<i64>().ok()?.checked_mul(1024)?;
        let pages: i64 = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        Some((PageSize(size), pages.checked_mul(size)?))
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(pool).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_are_read_and_named() {
        let directory = tempfile::tempdir().expect("directory");
        for (name, pages) in [("64kB", "1\n"), ("2048kB", "3\n"), ("1048576kB", "0\n"), ("xkB", "1"), ("4kB", "x")] {
            let pool = directory.path().join(format!("hugepages-{name}"));
            fs::create_dir(&pool).expect("mkdir");
            fs::write(pool.join("nr_hugepages"), pages).expect("write");
        }
        let describe = |(size, bytes): (PageSize, i64)| format!("{} {} {bytes}", size.resource(), size.kernel_name());
        let found: Vec<String> = pools(directory.path()).into_iter().map(describe).collect();
        assert_eq!(found, ["hugepages-64Ki 64KB 65536", "hugepages-2Mi 2MB 6291456", "hugepages-1Gi 1GB 0"]);
        assert_eq!(
            ["hugepages-2Mi", "hugepages-0", "cpu"].map(PageSize::of_resource),
            [Some(PageSize(2 << 20)), None, None]
        );
    }
}
