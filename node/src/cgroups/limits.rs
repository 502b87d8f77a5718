//! The limits of a cgroup, and their form as cgroup files and as systemd properties. No I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::hugepages::PageSize;
use crate::pod_spec::resources::{self, CPU_PERIOD};

/// The limits of one cgroup. `None` is unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// In the unit of cgroup v1.
    pub(super) cpu_shares: i64,
    /// Microseconds in each [`CPU_PERIOD`].
    pub(super) cpu_quota: Option<i64>,
    /// Bytes.
    pub(super) memory: Option<i64>,
    pub(super) pids: Option<u64>,
    /// Has an effect on cgroup v2 only.
    pub(super) no_swap: bool,
    /// Bytes for each page size. Other sizes are left as they are.
    pub(super) huge_pages: BTreeMap<PageSize, i64>,
}

/// A value for one file of a cgroup.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) controller: &'static str,
    pub(super) file: String,
    pub(super) value: String,
    /// False if a kernel without the file needs no such value.
    pub(super) required: bool,
}

impl Limits {
    /// A CPU weight, and no limit.
    pub(super) fn weighted(cpu_shares: i64) -> Self {
        Self { cpu_shares, ..Self::default() }
    }

    /// The limits of a pod's cgroup, on a node with these sizes of huge pages.
    pub(super) fn of_pod(pod: &Pod, pids: Option<u64>, page_sizes: &[PageSize]) -> Self {
        let (requests, limits) = (resources::pod_requests(pod), resources::pod_limits(pod));
        let pages = |size: &PageSize| (*size, requests.units(&size.resource()).unwrap_or(0).max(0));
        Self {
            cpu_shares: resources::shares_of(&requests),
            cpu_quota: resources::cpu_quota(&limits),
            memory: limits.units("memory").filter(|bytes| *bytes > 0),
            pids,
            no_swap: true,
            huge_pages: page_sizes.iter().map(pages).collect(),
        }
    }

    /// These limits, raised to cover `other` too.
    pub(crate) fn covering(self, other: &Self) -> Self {
        let higher = |one: Option<i64>, other: Option<i64>| Some(one?.max(other?));
        Self { cpu_quota: higher(self.cpu_quota, other.cpu_quota), memory: higher(self.memory, other.memory), ..self }
    }

    /// The files to write under the cgroupfs driver.
    pub(super) fn settings(&self, unified: bool) -> Vec<Setting> {
        let setting = |controller, file: &str, value: String, required| Setting {
            controller,
            file: file.to_owned(),
            value,
            required,
        };
        let unlimited = if unified { "max" } else { "-1" };
        let text = |value: Option<i64>| value.map_or_else(|| unlimited.to_owned(), |value| value.to_string());
        let (quota, has_quota) = (text(self.cpu_quota), self.cpu_quota.is_some());
        let mut settings = match unified {
            true => vec![
                setting("cpu", "cpu.weight", weight(self.cpu_shares).to_string(), true),
                setting("cpu", "cpu.max", format!("{quota} {CPU_PERIOD}"), has_quota),
                setting("memory", "memory.max", text(self.memory), true),
            ],
            // The period of a new cgroup is CPU_PERIOD.
            false => vec![
                setting("cpu", "cpu.shares", self.cpu_shares.to_string(), true),
                setting("cpu", "cpu.cfs_quota_us", quota, has_quota),
                setting("memory", "memory.limit_in_bytes", text(self.memory), true),
            ],
        };
        if unified && self.no_swap {
            settings.push(setting("memory", "memory.swap.max", "0".to_owned(), false));
        }
        settings.extend(self.pids.map(|pids| setting("pids", "pids.max", pids.to_string(), true)));
        settings.extend(self.huge_page_settings(unified));
        settings
    }

    /// The files of the hugetlb controller, which systemd does not manage.
    pub(super) fn huge_page_settings(&self, unified: bool) -> Vec<Setting> {
        let suffix = if unified { "max" } else { "limit_in_bytes" };
        let of_size = |(size, bytes): (&PageSize, &i64)| {
            // With a limit on reservations (Linux 5.7), mmap fails where the process would get SIGBUS later.
            [("", true), ("rsvd.", false)].map(|(kind, required)| Setting {
                controller: "hugetlb",
                file: format!("hugetlb.{}.{kind}{suffix}", size.kernel_name()),
                value: bytes.to_string(),
                required,
            })
        };
        self.huge_pages.iter().flat_map(of_size).collect()
    }

    /// The properties of a slice. systemd reads `u64::MAX` as infinity.
    pub(super) fn properties(&self, unified: bool) -> Vec<(&'static str, u64)> {
        let number = |value: Option<i64>| value.and_then(|value| u64::try_from(value).ok());
        // Older versions of systemd store the quota in whole percent: round up, so that a reload does not lower it.
        let per_second = number(self.cpu_quota).and_then(|quota| {
            quota.checked_mul(1_000_000 / CPU_PERIOD.unsigned_abs())?.checked_next_multiple_of(10_000)
        });
        let mut properties = vec![
            match unified {
                true => ("CPUWeight", weight(self.cpu_shares).unsigned_abs()),
                false => ("CPUShares", self.cpu_shares.unsigned_abs()),
            },
            ("CPUQuotaPerSecUSec", per_second.unwrap_or(u64::MAX)),
            ("MemoryMax", number(self.memory).unwrap_or(u64::MAX)),
            ("TasksMax", self.pids.unwrap_or(u64::MAX)),
        ];
        if unified && self.no_swap {
            properties.push(("MemorySwapMax", 0));
        }
        properties
    }
}

/// Converts shares of cgroup v1 (2 to 262144) to a weight of v2 (1 to 10000), as a kubelet does.
fn weight(shares: i64) -> i64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn of(spec: Value) -> Limits {
        let pod = serde_json::from_value(json!({ "spec": spec })).expect("pod");
        Limits::of_pod(&pod, Some(100), &[PageSize(2 << 20), PageSize(1 << 30)])
    }

    fn limited(limits: Value) -> Value {
        json!({ "name": "c", "resources": { "limits": limits } })
    }

    fn files(limits: &Limits, unified: bool) -> String {
        let settings = limits.settings(unified).into_iter().filter(|setting| !setting.file.contains("rsvd"));
        settings.map(|setting| format!("{}={}", setting.file, setting.value)).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn limits_become_files_and_properties() {
        let limits =
            of(json!({ "containers": [limited(json!({ "cpu": "1005m", "memory": "1Mi", "hugepages-2Mi": "4Mi" }))] }));
        assert_eq!(
            files(&limits, true),
            "cpu.weight=40, cpu.max=100500 100000, memory.max=1048576, memory.swap.max=0, pids.max=100, \
             hugetlb.2MB.max=4194304, hugetlb.1GB.max=0"
        );
        assert_eq!(
            files(&limits, false),
            "cpu.shares=1029, cpu.cfs_quota_us=100500, memory.limit_in_bytes=1048576, pids.max=100, \
             hugetlb.2MB.limit_in_bytes=4194304, hugetlb.1GB.limit_in_bytes=0"
        );
        let want = [
            ("CPUWeight", 40),
            ("CPUQuotaPerSecUSec", 1_010_000),
            ("MemoryMax", 1 << 20),
            ("TasksMax", 100),
            ("MemorySwapMax", 0),
        ];
        assert_eq!(limits.properties(true), want);
        assert_eq!(files(&Limits::weighted(2), true), "cpu.weight=1, cpu.max=max 100000, memory.max=max");
        assert_eq!(Limits::weighted(2).properties(false)[..2], [("CPUShares", 2), ("CPUQuotaPerSecUSec", u64::MAX)]);
        assert_eq!([2, 1024, 262_144].map(weight), [1, 39, 10_000]);
    }

    #[test]
    fn a_pod_is_limited_if_it_or_all_its_containers_are() {
        let check = |spec: Value, want: (Option<i64>, Option<i64>)| {
            let limits = of(spec.clone());
            assert_eq!((limits.cpu_quota, limits.memory), want, "{spec}");
        };
        let (both, memory) = (limited(json!({ "cpu": "100m", "memory": "10" })), limited(json!({ "memory": "30" })));
        let free = limited(json!({}));
        check(json!({ "containers": [both, both] }), (Some(20_000), Some(20)));
        check(json!({ "containers": [both, memory] }), (None, Some(40)));
        check(json!({ "containers": [both], "initContainers": [memory] }), (None, Some(30)));
        check(json!({ "containers": [both], "initContainers": [free] }), (None, None));
        check(json!({ "containers": [memory], "overhead": { "cpu": "1", "memory": "5" } }), (None, Some(35)));
        let whole = json!({ "limits": { "cpu": "200m", "memory": "64" } });
        check(json!({ "containers": [both, free], "resources": whole }), (Some(20_000), Some(64)));
    }

    #[test]
    fn during_a_resize_the_higher_limit_holds() {
        let limits = |cpu_quota, memory| Limits { cpu_quota, memory, ..Limits::default() };
        assert_eq!(limits(Some(1), Some(9)).covering(&limits(Some(2), Some(3))), limits(Some(2), Some(9)));
        assert_eq!(limits(Some(1), None).covering(&limits(None, Some(3))), limits(None, None));
    }
}
