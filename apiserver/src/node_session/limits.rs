//! Bounds of node sessions (I11), each with its reason.

use std::time::Duration;

/// Sessions on one server: as many as it has connections, twice the largest cluster that upstream supports.
pub const SESSIONS: usize = crate::limits::CONNECTIONS;
/// Opens waiting in one session's queue. More wait in line with their client.
pub const OPENS: usize = 64;
/// Opens of one node that wait for the agent's answer. An agent that answers none must not gather clients.
pub const OPENING_PER_NODE: usize = 256;
/// Frames between a client and an agent in each direction. With 32 KiB each, half a MiB per stream at worst.
pub const FRAMES: usize = 16;
/// Largest frame an agent may send. Agents cut at 32 KiB; the rest is slack for Status objects.
pub const FRAME_BYTES: usize = 1024 * 1024;
/// Time for an agent to say who it is.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for an agent to answer an open: it has to reach its container runtime.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Nodes up to which a cluster has the pace [`Pace::USUAL`].
const LARGE_CLUSTER: usize = 500;

/// How closely agents are watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Seconds between two renewals of the Lease of an agent with a session: each is a write on every server's disk. The agent tells its life
    /// after a sixth of that, in whole seconds.
    pub lease_renew: u32,
    /// Silence after which a session is over, if its agent said that it tells its life.
    pub silence: Duration,
    /// Time that an agent has to open another session before its Lease is given up for it.
    pub absence: Duration,
}

impl Pace {
    /// With upstream's period for Leases.
    pub const USUAL: Self = Self { lease_renew: 10, silence: Duration::from_secs(4), absence: Duration::from_secs(1) };
    /// Thousands of agents that take a busy server for dead, and all come to the next at once, keep the servers busy for ever. Two renewals fit into
    /// the longest time that controllers wait for one; agents come back within nine seconds.
    const LARGE: Self = Self { lease_renew: 30, silence: Duration::from_secs(20), absence: Duration::from_secs(15) };

    pub fn of(nodes: usize) -> Self {
        if nodes > LARGE_CLUSTER { Self::LARGE } else { Self::USUAL }
    }
}

/// Revisions before a term in which sessions may have ended unseen.
pub const ABSENCE_HISTORY: i64 = 1_000;
/// Life of this server's entries in the directory after its death, in seconds.
pub const LEASE_SECONDS: i64 = 15;
/// Pause after a renewal that failed.
pub const LEASE_RETRY: Duration = Duration::from_secs(1);
/// Renewal of that life; two tries fit into it.
pub const LEASE_RENEW: Duration = Duration::from_secs(7);
/// Time to take this server's entries away when it stops. Where others stop with it there is no majority for that.
pub const FAREWELL: Duration = Duration::from_secs(1);
