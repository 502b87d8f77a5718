//! Network links between members, and their faults. Members on separate hosts ([`crate::hosts`]) have packet-level
//! links. Without root, each member advertises the address of a TCP proxy in this process, which can delay or block its
//! traffic.
//!
//! ```text
//! m1 ──► address that m0 advertises ──► this process: from m1 to m0? ──► port that m0 listens on
//! ```
//!
//! The proxy identifies the connecting member by its socket's inode, which Linux shows for processes of the same user.
//! One lookup serves all connections that arrive meanwhile, because members that time out reconnect constantly.
//!
//! Always holds: blocked data stays in order and is delivered when the link heals, as after retransmission. A
//! connection that starts while its link is cut is accepted, and stays silent. A connection to a member that does not
//! run is refused.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

#[doc(hidden)]
pub use crate::compat::links::*;

/// Chunks in flight on a link before it is full, like a network's buffers.
const PIECES: usize = 256;
const PIECE_BYTES: usize = 16 * 1024;
const AGAIN: Duration = Duration::from_millis(10);
/// Attempts to identify a connecting member, [`AGAIN`] apart. A connection that is still unidentified is forwarded
/// without faults.
const KNOWN_WITHIN: usize = 50;
/// Linux's shortest retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// The network conditions from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkConditions {
    pub cut: bool,
    pub delay: Duration,
    /// Random extra delay of up to this much. On packet links it reorders packets.
    pub spread: Duration,
    /// Per thousand packets.
    pub lost: u32,
    pub doubled: u32,
    /// Larger packets are lost.
    pub largest: Option<usize>,
}

impl NetworkConditions {
    /// The delay of a chunk in the TCP proxy, where a loss costs a retransmission.
    fn chunk_delay(&self) -> Duration {
        let delay = self.delay + self.spread * rng::below(1000) as u32 / 1000;
        let is_lost = rng::below(1000) < u64::from(self.lost);
        if is_lost { delay + self.delay * 2 + RETRANSMISSION } else { delay }
    }
}

#[derive(Default)]
struct Counters {
    passed: AtomicU64,
    held: AtomicU64,
}

/// One direction of a link.
struct Way {
    weather: watch::Sender<NetworkConditions>,
    counters: Counters,
}

impl Way {
    /// Whether a chunk may pass now. It is counted before the conditions can change, so nothing counts as passed after
    /// a cut.
    fn lets_pass(&self) -> bool {
        let weather = self.weather.borrow();
        let counter = if weather.cut { &self.counters.held } else { &self.counters.passed };
        counter.fetch_add(1, Ordering::Relaxed);
        !weather.cut
    }

    /// The delays after which a packet arrives: once, twice or never.
    fn fate(&self, bytes: usize, random: &mut SmallRng) -> [Option<Duration>; 2] {
        let weather = self.weather.borrow();
        let NetworkConditions { cut, delay, spread, lost, doubled, largest } = *weather;
        let mut chance = |permille: u32| permille > 0 && random.random_range(0..1000) < permille;
        if cut || largest.is_some_and(|largest| bytes > largest) || chance(lost) {
            self.counters.held.fetch_add(1, Ordering::Relaxed);
            return [None, None];
        }
        self.counters.passed.fetch_add(1, Ordering::Relaxed);
        let twice = chance(doubled);
        let mut late = || if spread.is_zero() { delay } else { delay + random.random_range(Duration::ZERO..spread) };
        [Some(late()), twice.then(late)]
    }
}

/// All links of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Links {
    ways: Arc<HashMap<(usize, usize), Way>>,
    processes: Arc<watch::Sender<Vec<Option<u32>>>>,
    census: Arc<Mutex<Census>>,
    /// The delay, spread and loss that all links have without a fault.
    lasting: Arc<Mutex<NetworkConditions>>,
}

/// Cached owners of the open sockets.
#[derive(Default)]
struct Census {
    taken: Option<clock::Instant>,
    /// The member that has the socket, by the socket's own address and the one it is connected to.
    owners: HashMap<(SocketAddr, SocketAddr), usize>,
}

impl Links {
    pub fn new(members: usize) -> Self {
        let pairs = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
        let way = || Way { weather: watch::Sender::new(NetworkConditions::default()), counters: Counters::default() };
        Self {
            ways: Arc::new(pairs.filter(|(from, to)| from != to).map(|pair| (pair, way())).collect()),
            processes: Arc::new(watch::Sender::new(vec![None; members])),
            census: Arc::default(),
            lasting: Arc::default(),
        }
    }

    pub fn members(&self) -> usize {
        self.processes.borrow().len()
    }

    /// The delays after which a packet from one host to another arrives. Client traffic has no faults.
    pub fn fate(&self, from: usize, to: usize, bytes: usize, random: &mut SmallRng) -> [Option<Duration>; 2] {
        self.ways.get(&(from, to)).map_or([Some(Duration::ZERO), None], |way| way.fate(bytes, random))
    }

    /// The process of a member changed.
    pub fn runs_as(&self, member: usize, process: Option<u32>) {
        self.processes.send_modify(|processes| processes[member] = process);
    }

    /// Sets the delay, spread and loss that faults add to, and that healing returns to.
    pub(crate) fn set_lasting(&self, lasting: NetworkConditions) {
        *self.lasting.lock() = lasting;
        self.heal();
    }

    pub fn set(&self, from: usize, to: usize, weather: NetworkConditions) {
        let lasting = *self.lasting.lock();
        if let Some(way) = self.ways.get(&(from, to)) {
            way.weather.send_replace(NetworkConditions {
                delay: weather.delay + lasting.delay,
                spread: weather.spread + lasting.spread,
                lost: weather.lost + lasting.lost,
                ..weather
            });
        }
    }

    pub fn heal(&self) {
        for (from, to) in self.ways.keys() {
            self.set(*from, *to, NetworkConditions::default());
        }
    }

    /// Total number of chunks that passed and that were held back in these directions.
    pub fn counts(&self, ways: &[(usize, usize)]) -> (u64, u64) {
        let ways = ways.iter().filter_map(|pair| self.ways.get(pair));
        ways.fold((0, 0), |(passed, held), way| {
            let Counters { passed: more, held: more_held } = &way.counters;
            (passed + more.load(Ordering::Relaxed), held + more_held.load(Ordering::Relaxed))
        })
    }

    pub(crate) fn has_carried_messages(&self) -> bool {
        self.ways.values().any(|way| way.counters.passed.load(Ordering::Relaxed) > 0)
    }

    /// Proxies the peer traffic for member `to`.
    ///
    /// # Errors
    /// If `at` cannot be bound.
    pub async fn serve(&self, to: usize, at: SocketAddr, real: SocketAddr, group: &Group) -> Result<()> {
        let links = self.clone();
        let pass = move |stream, peer| {
            let links = links.clone();
            async move {
                let mut from = links.who(peer, at);
                // A member that has just started may connect before its process id is recorded.
                for _ in 0..KNOWN_WITHIN {
                    if from.is_some() {
                        break;
                    }
                    clock::sleep(AGAIN).await;
                    from = links.who(peer, at);
                }
                links.pass(from.filter(|from| *from != to), to, stream, real).await;
            }
        };
        self.while_it_runs(to, at, group, pass).await
    }

    /// Listens for member `to` whenever it runs. `pass` gets each connection and its source address.
    ///
    /// # Errors
    /// If `at` cannot be bound.
    pub async fn while_it_runs<F, T>(&self, to: usize, at: SocketAddr, group: &Group, pass: F) -> Result<()>
    where
        F: Fn(TcpStream, SocketAddr) -> T + Send + Sync + 'static,
        T: Future<Output = ()> + Send + 'static,
    {
        drop(TcpListener::bind(at).await.with_context(|| format!("listen on {at} for a member"))?);
        let (mut processes, own) = (self.processes.subscribe(), group.clone());
        group.spawn_until_stopped("link", async move {
            while processes.wait_for(|processes| processes[to].is_some()).await.is_ok() {
                match TcpListener::bind(at).await {
                    Ok(listener) => tokio::select! {
                        _ = processes.wait_for(|processes| processes[to].is_none()) => (),
                        () = accept(&listener, &pass, &own) => (),
                    },
                    Err(_) => clock::sleep(AGAIN).await,
                }
            }
        });
        Ok(())
    }

    /// The member whose process has the socket at `peer`.
    fn who(&self, peer: SocketAddr, at: SocketAddr) -> Option<usize> {
        let mut census = self.census.lock();
        if census.taken.is_none_or(|taken| taken.elapsed() >= AGAIN) {
            census.owners = owners(&self.processes.borrow());
            // Set after the scan, so that a slow scan is not followed by another at once.
            census.taken = Some(clock::now());
        }
        census.owners.get(&(peer, at)).copied()
    }

    async fn pass(&self, from: Option<usize>, to: usize, stream: TcpStream, real: SocketAddr) {
        let there = from.and_then(|from| self.ways.get(&(from, to)));
        let back = from.and_then(|from| self.ways.get(&(to, from)));
        // Neither side sees the connection until both directions are open.
        for way in [there, back].into_iter().flatten() {
            open(&way.weather).await;
        }
        // The kernel has accepted the connection at once, but a handshake takes a round trip.
        let round_trip = self.lasting.lock().delay * 2;
        if !round_trip.is_zero() {
            clock::sleep(round_trip).await;
        }
        let Ok(target) = TcpStream::connect(real).await else { return };
        let _ = (stream.set_nodelay(true), target.set_nodelay(true));
        let (mut read_here, mut write_here) = stream.into_split();
        let (mut read_there, mut write_there) = target.into_split();
        // When one side closes, close both: members reconnect.
        tokio::select! {
            () = carry(&mut read_here, &mut write_there, there) => (),
            () = carry(&mut read_there, &mut write_here, back) => (),
        }

        // The kernel refuses the next connection to a dead member at once, where a network takes a round trip. That
        // would favour a system that starts an election when it is refused, so the close pays for it.
        let has_exited = from.into_iter().chain([to]).any(|member| self.processes.borrow()[member].is_none());
        if has_exited && !round_trip.is_zero() {
            clock::sleep(round_trip).await;
        }
    }
}

/// Passes each accepted connection to `pass`.
async fn accept<F, T>(listener: &TcpListener, pass: &F, group: &Group)
where
    F: Fn(TcpStream, SocketAddr) -> T,
    T: Future<Output = ()> + Send + 'static,
{
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => group.spawn_until_stopped("connection", pass(stream, peer)),
            Err(_) => clock::sleep(AGAIN).await,
        }
    }
}

async fn open(weather: &watch::Sender<NetworkConditions>) {
    let _ = weather.subscribe().wait_for(|weather| !weather.cut).await;
}

async fn carry(mut from: impl AsyncReadExt + Unpin, mut to: impl AsyncWriteExt + Unpin, way: Option<&Way>) {
    let (pieces, mut queue) = mpsc::channel::<(clock::Instant, Vec<u8>)>(PIECES);
    let read = async {
        let mut buffer = vec![0; PIECE_BYTES];
        let mut due = clock::now();
        loop {
            // An error closes the connection too.
            let count = from.read(&mut buffer).await.unwrap_or(0);
            let delay = way.map_or(Duration::ZERO, |way| way.weather.borrow().chunk_delay());
            due = due.max(clock::now() + delay);
            if count == 0 || pieces.send((due, buffer[..count].to_vec())).await.is_err() {
                break;
            }
        }
        // The close is delayed like data, and does not overtake it.
        if due > clock::now() {
            clock::sleep_until(due + AGAIN).await;
        }
    };
    let write = async {
        while let Some((due, piece)) = queue.recv().await {
            clock::sleep_until(due).await;
            while let Some(way) = way.filter(|way| !way.lets_pass()) {
                open(&way.weather).await;
            }
            if to.write_all(&piece).await.is_err() {
                // The reset has to travel back to the sender.
                let delay = way.map_or(Duration::ZERO, |way| way.weather.borrow().delay);
                clock::sleep(delay).await;
                return;
            }
        }
    };
    tokio::select! {
        () = read => (),
        () = write => (),
    }
}

/// The sockets of processes that are connected by IPv4.
fn owners(processes: &[Option<u32>]) -> HashMap<(SocketAddr, SocketAddr), usize> {
    let numbers = |process: u32| {
        let files = std::fs::read_dir(Path::new("/proc").join(process.to_string()).join("fd"));
        let names = files.into_iter().flatten().flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
        names.filter_map(|name| name.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse::<u64>().ok())
    };
    let running = processes.iter().enumerate().filter_map(|(member, process)| Some((member, (*process)?)));
    let owned = running.flat_map(|(member, process)| numbers(process).map(move |number| (number, member)));
    let owned: HashMap<u64, usize> = owned.collect();
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let socket = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        let (local, remote, number) = (fields.next()?, fields.next()?, fields.nth(6)?);
        let owner = owned.get(&number.parse().ok()?)?;
        Some(((address(local)?, address(remote)?), *owner))
    };
    table.lines().filter_map(socket).collect()
}

/// An address as Linux shows it: `0100007F:0050` is 127.0.0.1:80.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let host = u32::from_str_radix(host, 16).ok()?.to_le_bytes();
    Some((host, u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(test)]
mod tests {
    use pintle_base::ports;
    use rand::SeedableRng;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// Two members in this process: everything that connects comes from member 1.
    async fn echo(group: &Group) -> (Links, TcpStream) {
        let links = Links::new(2);
        links.runs_as(1, Some(std::process::id()));
        let [at, real] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], ports::free().expect("a port"))));
        let listener = TcpListener::bind(real).await.expect("listen");
        group.spawn_until_stopped("echo", async move {
            let (mut stream, _) = listener.accept().await.expect("accept");
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
        });
        links.serve(0, at, real, group).await.expect("serve");
        assert!(TcpStream::connect(at).await.is_err(), "no process runs there");
        links.runs_as(0, Some(0));
        let deadline = clock::now() + LIMIT;
        loop {
            match TcpStream::connect(at).await {
                Ok(stream) => return (links, stream),
                Err(error) => assert!(clock::now() < deadline, "{error}"),
            }
            clock::sleep(AGAIN).await;
        }
    }

    async fn answer(stream: &mut TcpStream, limit: Duration) -> Option<u8> {
        clock::timeout(limit, stream.read_u8()).await.ok().and_then(Result::ok)
    }

    #[test]
    fn addresses_are_read_as_linux_shows_them() {
        assert_eq!(address("0100007F:0050"), Some(SocketAddr::from(([127, 0, 0, 1], 80))));
        assert_eq!(address("local_address"), None);
    }

    #[test]
    fn packets_are_lost_late_and_doubled_as_the_weather_has_it() {
        let (links, mut random) = (Links::new(2), SmallRng::seed_from_u64(1));
        let mut fates = |weather: NetworkConditions| {
            links.set(0, 1, weather);
            let before = links.counts(&[(0, 1)]);
            let fates: Vec<_> = (0..1000).map(|_| links.fate(0, 1, 500, &mut random)).collect();
            let (passed, held) = links.counts(&[(0, 1)]);
            let arrived = fates.iter().filter(|fate| fate[0].is_some()).count();
            assert_eq!((passed - before.0, held - before.1), (arrived as u64, 1000 - arrived as u64));
            (
                arrived,
                fates.iter().filter(|fate| fate[1].is_some()).count(),
                fates.into_iter().flatten().flatten().max(),
            )
        };
        let fair = NetworkConditions::default();
        assert_eq!(fates(fair), (1000, 0, Some(Duration::ZERO)));
        assert_eq!(fates(NetworkConditions { cut: true, ..fair }).0, 0);
        assert_eq!(fates(NetworkConditions { largest: Some(499), ..fair }).0, 0);
        assert_eq!(fates(NetworkConditions { largest: Some(500), ..fair }).0, 1000);
        let (delay, spread) = (Duration::from_millis(5), Duration::from_millis(10));
        let (arrived, twice, latest) = fates(NetworkConditions { lost: 200, doubled: 100, delay, spread, ..fair });
        assert!((700..900).contains(&arrived) && (40..160).contains(&twice), "{arrived} {twice}");
        assert!(latest > Some(delay) && latest < Some(delay + spread), "{latest:?}");
        // Clients are no members.
        assert_eq!(links.fate(2, 0, 500, &mut random), [Some(Duration::ZERO), None]);
    }

    #[test]
    fn lasting_delay_adds_to_faults_and_outlives_them() {
        let links = Links::new(2);
        let delay = Duration::from_millis(30);
        let slow = NetworkConditions { delay, ..NetworkConditions::default() };
        let arrival = || links.fate(0, 1, 100, &mut SmallRng::seed_from_u64(1))[0];

        links.set_lasting(slow);
        links.set(0, 1, slow);
        assert_eq!(arrival(), Some(delay * 2));
        links.heal();
        assert_eq!(arrival(), Some(delay));
    }

    #[tokio::test]
    async fn a_cut_way_holds_back_and_goes_on_later() {
        let group = Group::new("links");
        let (links, mut stream) = echo(&group).await;
        stream.write_u8(1).await.expect("write");
        assert_eq!(answer(&mut stream, LIMIT).await, Some(1));
        for (from, to) in [(1, 0), (0, 1)] {
            let before = links.counts(&[(from, to)]);
            links.set(from, to, NetworkConditions { cut: true, ..NetworkConditions::default() });
            stream.write_u8(2).await.expect("write");
            assert_eq!(answer(&mut stream, Duration::from_millis(200)).await, None, "{from} to {to}");
            assert_eq!(links.counts(&[(from, to)]), (before.0, before.1 + 1));
            links.heal();
            assert_eq!(answer(&mut stream, LIMIT).await, Some(2));
        }
        links.set(1, 0, NetworkConditions { delay: Duration::from_millis(100), ..NetworkConditions::default() });
        let began = clock::now();
        stream.write_u8(3).await.expect("write");
        assert_eq!(answer(&mut stream, LIMIT).await, Some(3));
        assert!(began.elapsed() >= Duration::from_millis(100));
        group.stop(LIMIT).await.expect("stops");
    }

    #[tokio::test(start_paused = true)]
    async fn sender_learns_of_a_closed_connection_only_after_a_round_trip() {
        let links = Links::new(2);
        let delay = Duration::from_millis(100);
        links.set_lasting(NetworkConditions { delay, ..NetworkConditions::default() });
        let (mut sender, from) = tokio::io::duplex(8);
        let (to, receiver) = tokio::io::duplex(8);
        drop(receiver);

        let began = clock::now();
        sender.write_u8(1).await.expect("write");
        carry(from, to, links.ways.get(&(0, 1))).await;
        assert!(began.elapsed() >= delay * 2);
    }
}
