//! `emptyDir` volumes with the medium `HugePages`: a hugetlbfs, which the pod's cgroup limits.

use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use nix::mount::{MsFlags, mount};

use crate::cgroups::hugepages::PageSize;
use crate::pod_spec::resources;

pub(super) fn is_medium(medium: &str) -> bool {
    medium == "HugePages" || medium.starts_with("HugePages-")
}

/// Mounts a hugetlbfs at the directory `target`.
pub(super) fn mount_at(target: &Path, pod: &Pod, medium: &str) -> io::Result<()> {
    let options = format!("mode=0777,pagesize={}", page_size(pod, medium).map_err(io::Error::other)?.0);
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    Ok(mount(Some("nodev"), target, Some("hugetlbfs"), flags, Some(options.as_str()))?)
}

/// The size that `medium` names, or the only one that the pod requests.
fn page_size(pod: &Pod, medium: &str) -> Result<PageSize, &'static str> {
    let requests = resources::pod_requests(pod);
    let mut sizes: Vec<PageSize> = requests.names().filter_map(PageSize::of_resource).collect();
    if let Some(size) = medium.strip_prefix("HugePages-") {
        sizes.retain(|requested| Some(*requested) == PageSize::of_resource(&format!("hugepages-{size}")));
    }
    match sizes[..] {
        [size] => Ok(size),
        [] => Err("the pod requests no such huge pages; add a limit such as hugepages-2Mi to its resources"),
        _ => Err("the pod requests several page sizes; name one in the medium, such as HugePages-2Mi"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_page_size_is_one_that_the_pod_requests() {
        let size = |limits: &Value, medium| {
            let spec = json!({ "containers": [{ "name": "c", "resources": { "limits": limits } }] });
            page_size(&serde_json::from_value(json!({ "spec": spec })).expect("pod"), medium).ok().map(|size| size.0)
        };
        let (one, two) = (json!({ "hugepages-2Mi": "2Mi" }), json!({ "hugepages-2Mi": "2Mi", "hugepages-1Gi": "1Gi" }));
        assert_eq!([size(&one, "HugePages"), size(&two, "HugePages-1Gi")], [Some(2 << 20), Some(1 << 30)]);
        assert_eq!([size(&two, "HugePages"), size(&one, "HugePages-1Gi"), size(&json!({}), "HugePages")], [None; 3]);
    }
}
