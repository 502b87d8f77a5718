//! Packet-level network faults: each member gets a network namespace with one TUN interface, and this process is the
//! switch between them.
//!
//! ```text
//! m0 ──► its interface ──► this process: from m0 to m1? ──► interface of m1 ──► m1
//! clients ──► a port here ──► a host of their own ──────────────^
//! ```
//!
//! Unlike on loopback, packets can be lost, delayed, duplicated or too large here, and a host without power closes no
//! connection. Needs root, `/dev/net/tun` and `ip`.
//!
//! Always holds: the namespaces are unnamed, so they end with the last process that uses them.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::sched::{CloneFlags, setns, unshare};
use pintle_base::task::Group;
use pintle_base::{clock, priority};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::io::{Interest, unix::AsyncFd};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tun_rs::{DeviceBuilder, SyncDevice};

use crate::links::Links;

/// The first host is 10.213.0.1. Nobody outside the namespaces sees these addresses.
const NETWORK: [u8; 3] = [10, 213, 0];
const PREFIX: u8 = 24;
const MTU: u16 = 1500;
/// Buffer size for one packet from an interface.
const PACKET_BYTES: usize = 64 << 10;
/// Offset of the destination address in an IPv4 header.
const RECEIVER: std::ops::Range<usize> = 16..20;
/// Ports of each member.
const PEERS: u16 = 2380;
const CLIENTS: u16 = 2379;
const AGAIN: Duration = Duration::from_millis(10);

/// The host of a member.
#[derive(Clone)]
pub struct Host {
    namespace: Arc<File>,
    address: Ipv4Addr,
}

/// The TUN device that carries all packets of a host.
type Interface = AsyncFd<SyncDevice>;

/// All hosts of a cluster.
pub struct Hosts {
    members: Vec<Host>,
    clients: Clients,
}

/// Connects to members from the host of the clients.
#[derive(Clone)]
struct Clients(mpsc::UnboundedSender<(SocketAddr, oneshot::Sender<io::Result<std::net::TcpStream>>)>);

/// Runs `work` on a new thread, after `go` has changed the namespaces or the seccomp filter of that thread.
pub(crate) fn apart<T: Send>(
    go: impl FnOnce() -> nix::Result<()> + Send,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            go().context("set up namespaces or a seccomp filter")?;
            work()
        });
        thread.join().map_err(|_| anyhow!("a thread panicked"))?
    })
}

/// Starts a process with normal priority. This process has a raised one, which a child would inherit from the thread
/// that starts it.
///
/// # Errors
/// If it cannot be started.
pub fn start(command: &mut Command, go: impl FnOnce() -> nix::Result<()> + Send) -> Result<Child> {
    apart(go, || {
        priority::set_niceness(0);
        Ok(command.spawn()?)
    })
}

impl Host {
    fn make(number: usize) -> Result<(Self, SyncDevice)> {
        let [a, b, c] = NETWORK;
        let address = Ipv4Addr::new(a, b, c, u8::try_from(number + 1)?);
        apart(
            || unshare(CloneFlags::CLONE_NEWNET),
            || {
                let output = Command::new("ip").args(["link", "set", "lo", "up"]).output().context("run ip")?;
                if !output.status.success() {
                    bail!("ip: {}", String::from_utf8_lossy(&output.stderr).trim());
                }
                let device = DeviceBuilder::new().name("eth0").ipv4(address, PREFIX, None).mtu(MTU);
                let device = device.build_sync().context("make a network interface")?;
                device.set_nonblocking(true).context("set up a network interface")?;
                let namespace = File::open("/proc/thread-self/ns/net").context("open a network namespace")?;
                Ok((Self { namespace: Arc::new(namespace), address }, device))
            },
        )
    }

    pub(crate) fn enter(&self) -> nix::Result<()> {
        setns(&*self.namespace, CloneFlags::CLONE_NEWNET)
    }

    /// Starts a process on this host.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn spawn(&self, command: &mut Command) -> Result<Child> {
        start(command, || self.enter())
    }

    pub fn peers(&self) -> SocketAddr {
        (self.address, PEERS).into()
    }

    pub fn clients(&self) -> SocketAddr {
        (self.address, CLIENTS).into()
    }
}

impl Hosts {
    /// Creates a host for each member of `links`, and one for clients. `seed` decides which packets are lost.
    ///
    /// # Errors
    /// If this machine does not support such networks.
    pub fn make(links: &Links, seed: u64, group: &Group) -> Result<Self> {
        let count = links.members();
        let made = (0..=count).map(Host::make).collect::<Result<Vec<_>>>()?;
        let (mut members, devices): (Vec<_>, Vec<_>) = made.into_iter().unzip();
        let devices: Arc<[Interface]> = devices.into_iter().map(wait_for).collect::<Result<Vec<_>>>()?.into();
        for from in 0..devices.len() {
            let random = SmallRng::seed_from_u64(seed.wrapping_add(from as u64));
            group.spawn_until_stopped(
                "switch",
                switch(from, Arc::clone(&devices), links.clone(), random, group.clone()),
            );
        }
        let clients = Clients::begin(members.pop().context("no host for clients")?)?;
        Ok(Self { members, clients })
    }

    pub fn of(&self, member: usize) -> &Host {
        &self.members[member]
    }

    /// Forwards connections from the local address `at` to the member's client port, while the member runs.
    ///
    /// # Errors
    /// If `at` cannot be bound.
    pub async fn serve(&self, member: usize, at: SocketAddr, links: &Links, group: &Group) -> Result<()> {
        let (clients, to) = (self.clients.clone(), self.members[member].clients());
        let pass = move |mut stream: TcpStream, _| {
            let clients = clients.clone();
            async move {
                let Ok(mut there) = clients.connect(to).await else { return };
                let _ = (stream.set_nodelay(true), there.set_nodelay(true));
                // Whoever ends it, both sides see that it is over.
                let _ = tokio::io::copy_bidirectional(&mut stream, &mut there).await;
            }
        };
        links.while_it_runs(member, at, group, pass).await
    }
}

impl Clients {
    /// A socket belongs to the network of the thread that makes it, so one thread stays there.
    fn begin(host: Host) -> Result<Self> {
        let (asks, mut requests) = mpsc::unbounded_channel::<(SocketAddr, oneshot::Sender<_>)>();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let work = move || {
            if let Err(error) = host.enter() {
                eprintln!("clients have no network: {error}");
                return;
            }
            runtime.block_on(async {
                while let Some((to, reply)) = requests.recv().await {
                    tokio::spawn(async move {
                        // Nobody waits any more if the run has ended.
                        let _ = reply.send(TcpStream::connect(to).await.and_then(TcpStream::into_std));
                    });
                }
            });
        };
        std::thread::Builder::new().name("clients".into()).spawn(work).context("start a thread")?;
        Ok(Self(asks))
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let (reply, replied) = oneshot::channel();
        let ended = |_| io::Error::from(io::ErrorKind::NetworkDown);
        self.0.send((to, reply)).map_err(|_| io::Error::from(io::ErrorKind::NetworkDown))?;
        TcpStream::from_std(replied.await.map_err(ended)??)
    }
}

/// Registers an interface with the runtime for readiness notifications.
#[allow(unsafe_code)]
fn wait_for(device: SyncDevice) -> Result<Interface> {
    // SAFETY: the device keeps its descriptor open, and the same, for as long as it lives, and the runtime holds the
    // device.
    let registered = unsafe { AsyncFd::register(device) };
    registered.map_err(io::Error::from).context("read from a network interface")
}

/// Forwards each packet of a host to its destination, subject to the faults of `links`.
async fn switch(from: usize, devices: Arc<[Interface]>, links: Links, mut random: SmallRng, group: Group) {
    let mut packet = vec![0; PACKET_BYTES];
    loop {
        let Ok(length) = devices[from].async_io(Interest::READABLE, |device| device.recv(&mut packet)).await else {
            clock::sleep(AGAIN).await;
            continue;
        };
        let packet = &packet[..length];
        let Some(to) = receiver(packet).filter(|to| *to < devices.len()) else { continue };
        for delay in links.fate(from, to, length, &mut random).into_iter().flatten() {
            if delay.is_zero() {
                // An interface that is full drops it, as any would.
                let _ = devices[to].get_ref().send(packet);
            } else {
                let (devices, packet) = (Arc::clone(&devices), packet.to_vec());
                group.spawn_until_stopped("packet", async move {
                    clock::sleep(delay).await;
                    let _ = devices[to].get_ref().send(&packet);
                });
            }
        }
    }
}

/// The host that an IPv4 packet is for.
fn receiver(packet: &[u8]) -> Option<usize> {
    let [a, b, c, host] = *packet.get(RECEIVER)?.first_chunk()?;
    let is_ours = packet[0] >> 4 == 4 && [a, b, c] == NETWORK;
    usize::from(host).checked_sub(1).filter(|_| is_ours)
}

/// Checks that this machine supports such hosts.
///
/// # Errors
/// The reason why it does not.
pub fn check() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("only root can make networks");
    }
    Host::make(0).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_names_its_host() {
        let mut packet = [0; 20];
        (packet[0], packet[16], packet[17], packet[19]) = (0x45, 10, 213, 3);
        assert_eq!(receiver(&packet), Some(2));
        assert_eq!(receiver(&packet[..19]), None);
        packet[19] = 0;
        assert_eq!(receiver(&packet), None);
        (packet[0], packet[19]) = (0x60, 3);
        assert_eq!(receiver(&packet), None);
        packet[0] = 0x45;
        packet[16] = 224;
        assert_eq!(receiver(&packet), None);
    }
}
