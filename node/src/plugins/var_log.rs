//! Internal. A `/var/log` of its own for a node that shares its machine, as those of a local cluster do. Pure.
//!
//! If the log directory ends in [`LOG_DIR`], its parent stands in for `/var/log` in hostPath volumes. A log collector
//! then finds this node's logs, and no others, where a kubelet keeps them.

use std::path::{Path, PathBuf};

use super::moved;

pub(super) const VAR_LOG: &str = "/var/log";
pub const LOG_DIR: &str = "var-log/pods";
pub const LINK_DIR: &str = "var-log/containers";

/// The directory that stands in for `/var/log`, if any.
pub(super) fn root(log_dir: &Path) -> Option<&Path> {
    if log_dir.ends_with(LOG_DIR) { log_dir.parent() } else { None }
}

/// The directory that stands in for `/var/log/containers`, if any.
pub fn links(log_dir: &Path) -> Option<PathBuf> {
    Some(root(log_dir)?.join("containers"))
}

/// The target of a symlink in `links` to `log`. It must resolve in a collector's container.
pub fn link_target(links: &Path, log: &Path) -> PathBuf {
    match links.parent() {
        Some(root) if links.ends_with(LINK_DIR) => moved(log, root, Path::new(VAR_LOG)),
        _ => log.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::KubeletPaths;

    fn here(log_dir: &str, known: impl AsRef<Path>) -> PathBuf {
        KubeletPaths::new(Path::new("/w1")).with_log_dir(Path::new(log_dir)).here(known.as_ref())
    }

    #[test]
    fn log_links_resolve_through_a_host_path_volume() {
        let links = links(Path::new("/w1/var-log/pods")).expect("a directory");
        assert_eq!(here("/w1/var-log/pods", "/var/log/containers"), links);

        let log = Path::new("/w1/var-log/pods/ns_p_u/c/0.log");
        assert_eq!(link_target(&links, log), Path::new("/var/log/pods/ns_p_u/c/0.log"));
        assert_eq!(here("/w1/var-log/pods", link_target(&links, log)), log);
    }

    #[test]
    fn other_log_directories_leave_var_log_to_the_host() {
        for log_dir in ["/var/log/pods", "/w1/logs", "/mnt/pods"] {
            assert_eq!(here(log_dir, "/var/log/syslog"), Path::new("/var/log/syslog"));
            assert_eq!(links(Path::new(log_dir)), None);
        }
    }
}
