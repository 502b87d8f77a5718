//! The bounds of the dataplane process and of its supervision, with their reasons (I11).

use std::time::Duration;

/// The niceness of the process: within its cgroup, requests go before the agent and an API server, and after Raft. Even
/// a flood leaves a thread of the agent a quarter of a CPU.
pub(super) const NICENESS: i32 = -5;
/// How often the agent pings a dataplane process, and how often that checks its surroundings while it has no agent.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// How often a process that has an agent checks that its files exist. Each check wakes two threads.
pub(super) const FILE_CHECK: Duration = Duration::from_secs(30);
/// Pings without a response after which a process is killed. They are counted instead of timed, so that an agent that
/// was paused does not blame the process.
pub(super) const MISSED_PINGS: u32 = 10;
/// Time without a ping after which the agent counts as absent.
pub(super) const AGENT_SILENCE: Duration = Duration::from_secs(3);
/// How long after that its list of unreachable endpoints and its health checks still apply. A restart takes less.
pub(super) const UNREACHABLE_AGE: Duration = Duration::from_secs(10);
/// Consecutive ticks at which an agent runs without having connected, after which the process leaves the ports to it.
/// A single one could fall into an agent's exit.
pub(super) const FOREIGN_AGENT_TICKS: u32 = 3;
/// Time for a process to start and load its state and Secrets.
pub(super) const START: Duration = Duration::from_secs(120);
/// Failed starts in a row after which a node without a dataplane process is NotReady. They take a few seconds.
pub(super) const FAILED_STARTS: u32 = 8;
/// The first and the longest pause between two starts. Clients wait in the sockets' queues meanwhile.
pub(super) const RESTART_FIRST: Duration = Duration::from_millis(20);
pub(super) const RESTART_MAX: Duration = Duration::from_secs(5);
/// A process that has served for this long resets that pause.
pub(super) const STABLE: Duration = Duration::from_secs(30);
/// How long a starting agent delays its Service rules to learn which ports other programs have.
pub(super) const FIRST_REPORT: Duration = Duration::from_secs(3);
/// How long DNS queries stay in the socket's queue while the names are incomplete. Resolvers wait 2 s or more.
pub(super) const FIRST_NAMES: Duration = Duration::from_secs(1);
/// How long a new process keeps its predecessor's addresses while its Ingress proxy starts.
pub(super) const FIRST_ROUTES: Duration = Duration::from_secs(6);
/// How long a replacement waits for the agent to know its health check node ports and its load balancer addresses.
pub(super) const FIRST_INPUTS: Duration = Duration::from_secs(30);
/// Timeout of one request on a process's socket.
pub(super) const REQUEST: Duration = Duration::from_secs(5);
/// How often the start or the exit of a process is checked for.
pub(super) const POLL: Duration = Duration::from_millis(20);
/// How long a replaced process serves its open connections. WebSockets need not end, and would keep old code running.
pub(super) const DRAIN: Duration = Duration::from_secs(15 * 60);
/// As [`DRAIN`], after SIGTERM. The machine's shutdown waits for it.
pub(super) const DRAIN_AT_EXIT: Duration = Duration::from_secs(5);
/// Time from SIGTERM to SIGKILL. It covers the handover of addresses and [`DRAIN_AT_EXIT`].
pub(super) const EXIT: Duration = Duration::from_secs(10);
/// Replaced processes that drain at once, each with its own caches. One more ends the oldest.
pub(super) const DRAINING_PROCESSES: usize = 3;
/// Size of one message, which may hold all objects of a kind.
pub(super) const MESSAGE_BYTES: usize = 1 << 30;
/// Objects in one message that are decoded on a thread that also serves clients. Each new agent sends all objects.
pub(super) const INLINE_OBJECTS: usize = 64;
/// File descriptors in one request. A process has at most 12 listening sockets.
pub(super) const DESCRIPTORS: usize = 64;
