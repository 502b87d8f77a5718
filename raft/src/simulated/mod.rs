//! Members in one process on a simulated clock, a simulated network and simulated disks, for simulations of what stands
//! on them: those of this crate's tests, and `pintle-jepsen sim`.
//!
//! Real: openraft's core, the log on real files with its checks at start, the apply worker, snapshots, batcher, read
//! index, membership, the joining of wiped members, the gRPC service and its messages. Simulated: time (tokio's paused
//! clock), the network below gRPC ([`Net`]), how long a sync takes and what a crash leaves ([`Running::crash`]).
//!
//! Always holds: nothing here runs in a server.

mod dice;
mod member;
mod net;

pub use dice::Dice;
pub use member::{Disk, Running, start};
pub use net::{Net, Weather};
