//! The timing and the bounds of path probes, with their reasons (I11).

use std::time::Duration;

/// The detector's unit of time. It counts ticks, so the time for which the agent did not run is not held against a peer.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Ticks between the starts of two rounds on one path.
pub(super) const ROUND_TICKS: u64 = 2;
/// Ticks after which a round fails. The rules must have changed before TCP repeats a lost SYN, after one second.
pub(super) const TIMEOUT_TICKS: u64 = 4;
/// Copies of an overdue probe in each tick. With 20 % loss each way, about two rounds in a million lose all of them.
pub(super) const RETRIES_PER_TICK: usize = 4;
/// Ticks between rounds with all kinds of probes. The other rounds on a healthy path send one packet.
pub(super) const COMPLETE_ROUND_TICKS: u64 = 20;
/// Rounds that start in one tick. Beyond 64 paths, each is probed less often, and the cost stays the same.
pub(super) const ROUNDS_PER_TICK: usize = 32;
/// Rounds in progress, which bounds the retries when many nodes fail together.
pub(super) const OPEN_ROUNDS: usize = 64;
/// Ticks for which a failed path must reply before it is used again. Each relapse doubles them.
pub(super) const HOLD_TICKS: u64 = 10;
/// The longest such wait. A failure within this time after a recovery is a relapse.
pub(super) const HOLD_TICKS_MAX: u64 = 600;
/// A machine that was silent for this many ticks may have rebooted, and then replies before its endpoints exist again.
pub(super) const REBOOT_TICKS: u64 = 20;
/// Ticks with a quorum from such a failure until the path is used again. By then the endpoints have been updated.
pub(super) const REBOOT_HOLD_TICKS: u64 = 200;
/// Limit of each socket buffer. Probes for a dead neighbour wait in the send buffer, and must leave room for the others.
pub(super) const SOCKET_BUFFER: usize = 8 << 20;
/// Replies that are read from a socket in one tick: twice what the open rounds can cause.
pub(super) const REPLIES_PER_TICK: usize = 2048;
/// How often the Nodes and this node's pod network are read, and its Node is updated if necessary.
pub(super) const REFRESH: Duration = Duration::from_secs(1);
/// What each node adds to that interval, so that reading them costs the same in any cluster.
pub(super) const REFRESH_PER_NODE: Duration = Duration::from_millis(2);
/// How long a fault lasts before it is reported. A node that has died is usually NotReady by then, and is left out.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(10);
/// How long a direct route fails before the tunnel is tried, and how long only the tunnel works before it is used.
pub(super) const TUNNEL_DELAY: Duration = Duration::from_secs(3);
/// The time between the turns of two nodes to write about the same peer. Every agent watches these writes.
pub(super) const STAGGER: Duration = Duration::from_millis(100);
/// Nodes that report the same peer, or try the tunnel to it. Further ones would add nothing.
pub(super) const REPORTERS: usize = 3;
/// Peers that a Node's condition names.
pub(super) const NAMED_PEERS: usize = 8;
/// Peers in a Node's tunnel annotations. A node that needs the tunnel for more uses it for all.
pub(super) const TUNNEL_PEERS: usize = 32;
/// Timeout of a write to the Node, whose connection may use the broken path.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after such a write has failed.
pub(super) const WRITE_RETRY: Duration = Duration::from_secs(5);
/// How long a new endpoint on an unreachable node may get traffic. Finding it takes a scan of all endpoints.
pub(super) const RESCAN: Duration = Duration::from_millis(250);
/// How long a starting agent delays Services and DNS to read the saved verdicts. Only a stuck disk takes that long.
pub(super) const RESUME: Duration = Duration::from_secs(10);
