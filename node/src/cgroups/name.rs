//! The names of cgroups under each driver, as the kubelet chooses them. No I/O.

use crate::pod_spec::resources::Qos;
use crate::runtime::CgroupDriver;

/// A cgroup above those of containers: that of a pod, of a QoS class, or of all pods.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cgroup {
    pub(crate) driver: CgroupDriver,
    /// For example `kubepods`, `burstable`, `pod<uid>`.
    parts: Vec<String>,
}

impl Cgroup {
    /// The cgroup that has `path` under the cgroupfs driver.
    pub(crate) fn new(driver: CgroupDriver, path: &str) -> Self {
        let parts = path.split('/').filter(|part| !matches!(*part, "" | "." | ".."));
        Self { driver, parts: parts.map(str::to_owned).collect() }
    }

    /// Every cgroup that the pod with this uid may have: an orphan's class is unknown, and the driver can change.
    pub(crate) fn candidates(root: &str, uid: &str) -> Vec<Self> {
        let of_driver = |driver| Qos::ALL.map(|class| Self::new(driver, &class.cgroup_parent(root, uid)));
        CgroupDriver::ALL.into_iter().flat_map(of_driver).collect()
    }

    /// True for the root of the hierarchy, which has no limits and is never removed.
    pub(super) fn is_root(&self) -> bool {
        self.parts.is_empty()
    }

    /// The directories from the root of a hierarchy down to this cgroup.
    pub(super) fn directories(&self) -> Vec<String> {
        match self.driver {
            CgroupDriver::Cgroupfs => self.parts.clone(),
            CgroupDriver::Systemd => (1..=self.parts.len()).map(|depth| slice(&self.parts[..depth])).collect(),
        }
    }

    /// The path below the root of a hierarchy, without a leading slash.
    pub(crate) fn relative(&self) -> String {
        self.directories().join("/")
    }

    /// CRI's `cgroup_parent`.
    pub(crate) fn path(&self) -> String {
        format!("/{}", self.relative())
    }

    /// The name of the systemd unit.
    pub(super) fn unit(&self) -> String {
        slice(&self.parts)
    }

    /// The relative paths that containerd and CRI-O give to a container of this pod.
    pub(crate) fn containers(&self, id: &str) -> [String; 2] {
        let names = match self.driver {
            CgroupDriver::Cgroupfs => [id.to_owned(), format!("crio-{id}")],
            CgroupDriver::Systemd => [format!("cri-containerd-{id}.scope"), format!("crio-{id}.scope")],
        };
        names.map(|name| format!("{}/{name}", self.relative()))
    }
}

/// systemd reads each dash in the name of a slice as a level.
fn slice(parts: &[String]) -> String {
    let parts: Vec<String> = parts.iter().map(|part| part.replace('-', "_")).collect();
    format!("{}.slice", parts.join("-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_a_kubelet() {
        let paths: Vec<String> = Cgroup::candidates("/kubepods", "a-b").iter().map(Cgroup::path).collect();
        let want = [
            "/kubepods/poda-b",
            "/kubepods/burstable/poda-b",
            "/kubepods/besteffort/poda-b",
            "/kubepods.slice/kubepods-poda_b.slice",
            "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-poda_b.slice",
            "/kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-poda_b.slice",
        ];
        assert_eq!(paths, want);
        let pod = Cgroup::new(CgroupDriver::Systemd, "/kubepods/poda-b");
        assert_eq!(pod.unit(), "kubepods-poda_b.slice");
        assert_eq!(pod.containers("c")[0], "kubepods.slice/kubepods-poda_b.slice/cri-containerd-c.scope");
    }

    #[test]
    fn no_name_leaves_the_hierarchy() {
        assert_eq!(Cgroup::new(CgroupDriver::Cgroupfs, "/../a//b/..").relative(), "a/b");
        assert!(Cgroup::new(CgroupDriver::Cgroupfs, "/").is_root());
    }
}
