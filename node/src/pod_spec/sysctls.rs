//! The sysctls that a pod may set: the safe ones, and the unsafe ones that the node allows.

/// The allowlist of unsafe sysctls: names, or prefixes that end in `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowed(Vec<String>);

/// The safe sysctls: they affect only the pod's own namespaces, and their misuse cannot harm other pods.
const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

/// The kernel namespace that a sysctl belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Namespace {
    Ipc,
    Net,
}

pub(crate) fn namespace(name: &str) -> Option<Namespace> {
    const IPC: [&str; 10] = [
        "kernel.sem",
        "kernel.shm",
        "kernel.shmall",
        "kernel.shmmax",
        "kernel.shmmni",
        "kernel.shm_rmid_forced",
        "kernel.msg",
        "kernel.msgmax",
        "kernel.msgmnb",
        "kernel.msgmni",
    ];
    if name.starts_with("net.") {
        return Some(Namespace::Net);
    }
    (IPC.contains(&name) || name.starts_with("fs.mqueue.")).then_some(Namespace::Ipc)
}

impl Allowed {
    /// # Errors
    /// A message for users if a sysctl is not namespaced.
    pub fn new(names: impl IntoIterator<Item = String>) -> Result<Self, String> {
        let names: Vec<String> = names.into_iter().map(|name| dotted(&name)).collect();
        match names.iter().find(|name| namespace(name.trim_end_matches('*')).is_none()) {
            Some(name) => Err(format!("the sysctls {name:?} are not known to be namespaced")),
            None => Ok(Self(names)),
        }
    }

    pub(crate) fn holds(&self, name: &str) -> bool {
        SAFE.contains(&name)
            || self.0.iter().any(|allowed| match allowed.split_once('*') {
                Some((begin, _)) => name.starts_with(begin),
                None => allowed == name,
            })
    }
}

/// Normalises `net/ipv4/conf/eth0.1/x` to `net.ipv4.conf.eth0/1.x`. Both notations are in use.
pub(crate) fn dotted(name: &str) -> String {
    if name.find(['.', '/']).is_none_or(|at| name[at..].starts_with('.')) {
        return name.to_owned();
    }
    let swapped = |letter| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swapped).collect()
}
