//! The memory that this process may use: the machine's, or less if a cgroup limits it.

use std::path::Path;

/// Returns the limit in bytes; `None` if the system does not tell.
pub fn limit() -> Option<usize> {
    limit_from(|path| std::fs::read_to_string(path).ok())
}

fn limit_from(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let mut limits = Vec::from_iter(total.and_then(|kib| kib.parse::<usize>().ok()?.checked_mul(1024)));
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, file, cgroup) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", cgroup] => ("/sys/fs/cgroup", "memory.max", cgroup),
            [_, "memory", cgroup] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", cgroup),
            _ => continue,
        };
        // The limits of parent cgroups apply too. The value `max` does not parse, and means no limit.
        let files = Path::new(cgroup.trim_start_matches('/')).ancestors().map(|at| Path::new(root).join(at).join(file));
        limits.extend(files.filter_map(|file| read(&file)?.trim().parse::<usize>().ok()));
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limit_is_minimum_of_machine_and_cgroups() {
        let limit = |cgroups: &'static str| {
            let files = [
                ("/proc/meminfo", "MemTotal:  1000 kB\nMemFree: 1 kB\n"),
                ("/proc/self/cgroup", cgroups),
                ("/sys/fs/cgroup/system.slice/pintle.service/memory.max", "max\n"),
                ("/sys/fs/cgroup/system.slice/memory.max", "5000\n"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
                ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "7000\n"),
            ];
            limit_from(|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).into()))
        };
        assert_eq!(limit("0::/system.slice/pintle.service\n"), Some(5000));
        assert_eq!(limit("5:cpu:/\n4:memory:/a\n0::/\n"), Some(7000));
        assert_eq!(limit("4:memory:/\n"), Some(1_024_000));
        assert_eq!(limit_from(|_| None), None);
    }
}
