//! Slow name lookups. Each member gets a name server in this process, and a mount namespace in which
//! `/etc/resolv.conf` names only that server.
//!
//! A host name contains its address: `10-213-0-1.pintle.test`. Other names do not exist, and no query is forwarded.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use tokio::net::UdpSocket;

use crate::hosts::{self, Host};

const DOMAIN: &str = ".pintle.test";
const HEADER_BYTES: usize = 12;
/// The type A and the class IN.
const IPV4_ADDRESS: [u8; 4] = [0, 1, 0, 1];
const NAME_ERROR: u8 = 3;

pub(crate) struct NameServer {
    /// Has the member's versions of files in `/etc`.
    dir: PathBuf,
    lookups: Arc<AtomicU64>,
}

impl NameServer {
    /// Starts a server on the loopback interface of `host`, or of this machine. It ends with `group`.
    pub fn start(delay: Duration, host: Option<&Host>, dir: PathBuf, group: &Group) -> Result<Self> {
        // `resolv.conf` cannot name a port, so each server has its own address.
        let [a, b, c, ..] = rng::u64().to_le_bytes();
        let address = Ipv4Addr::new(127, a.clamp(1, 254), b, c);
        let bind = || std::net::UdpSocket::bind((address, 53)).with_context(|| format!("listen on {address}:53"));
        let socket = hosts::apart(|| host.map_or(Ok(()), Host::enter), bind)?;
        socket.set_nonblocking(true)?;
        let socket = Arc::new(UdpSocket::from_std(socket)?);

        fs::create_dir_all(&dir)
            .and_then(|()| fs::write(dir.join("resolv.conf"), format!("nameserver {address}\noptions timeout:10\n")))
            // Otherwise the C library may ask systemd-resolved.
            .and_then(|()| fs::write(dir.join("nsswitch.conf"), "hosts: files dns\n"))
            .with_context(|| format!("write in {}", dir.display()))?;

        let lookups = Arc::new(AtomicU64::new(0));
        group.spawn_until_stopped("name server", serve(socket, delay, Arc::clone(&lookups), group.clone()));
        Ok(Self { dir, lookups })
    }

    /// The number of queries that were delayed.
    pub fn count(&self) -> u64 {
        self.lookups.load(Ordering::Relaxed)
    }

    /// Makes the calling thread, and the processes that it starts, use this server.
    pub fn enter(&self) -> nix::Result<()> {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS)?;
        // The following mounts must not propagate to the machine.
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        mount(Some(&self.dir.join("resolv.conf")), "/etc/resolv.conf", none, MsFlags::MS_BIND, none)?;

        let switch = Path::new("/etc/nsswitch.conf");
        if switch.exists() {
            mount(Some(&self.dir.join("nsswitch.conf")), switch, none, MsFlags::MS_BIND, none)?;
        }
        Ok(())
    }
}

/// Turns `address:port` into `name:port`.
pub(crate) fn with_host_name(address: &str) -> Result<String> {
    let parsed: SocketAddrV4 = address.parse().with_context(|| format!("parse the address {address}"))?;
    Ok(format!("{}{DOMAIN}:{}", parsed.ip().to_string().replace('.', "-"), parsed.port()))
}

async fn serve(socket: Arc<UdpSocket>, delay: Duration, lookups: Arc<AtomicU64>, group: Group) {
    let mut query = [0; 1500];
    loop {
        let (length, client) = match socket.recv_from(&mut query).await {
            Ok(received) => received,
            Err(error) => {
                eprintln!("pintle-jepsen: a member's name server has stopped: {error}");
                return;
            }
        };
        let Some(response) = respond(&query[..length]) else { continue };
        lookups.fetch_add(1, Ordering::Relaxed);

        let socket = Arc::clone(&socket);
        group.spawn_until_stopped("lookup", async move {
            clock::sleep(delay).await;
            if let Err(error) = socket.send_to(&response, client).await {
                eprintln!("pintle-jepsen: a member's name lookup gets no response: {error}");
            }
        });
    }
}

/// The response to a query (RFC 1035, section 4.1), or `None` if that is truncated.
fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut position = HEADER_BYTES;
    while let length @ 1.. = usize::from(*query.get(position)?) {
        labels.push(String::from_utf8_lossy(query.get(position + 1..=position + length)?).to_lowercase());
        position += 1 + length;
    }
    let question = query.get(HEADER_BYTES..position + 1 + IPV4_ADDRESS.len())?;

    let name = labels.join(".");
    let address = name.strip_suffix(DOMAIN).and_then(|host| host.replace('-', ".").parse::<Ipv4Addr>().ok());
    let code = if address.is_some() { 0 } else { NAME_ERROR };
    let answer = if question.ends_with(&IPV4_ADDRESS) { address } else { None };

    // The query's id, the flags of an authoritative response with recursion, and the sizes of the four sections.
    let mut response = vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, u8::from(answer.is_some()), 0, 0, 0, 0];
    response.extend_from_slice(question);
    if let Some(address) = answer {
        // A pointer to the question's name.
        response.extend_from_slice(&[0xc0, HEADER_BYTES as u8]);
        response.extend_from_slice(&IPV4_ADDRESS);
        // A TTL of 0, and the length of the address.
        response.extend_from_slice(&[0, 0, 0, 0, 0, 4]);
        response.extend_from_slice(&address.octets());
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(name: &str, record_type: u8) -> Vec<u8> {
        let mut query = vec![7, 9, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len() as u8);
            query.extend_from_slice(label.as_bytes());
        }
        query.extend_from_slice(&[0, 0, record_type, 0, 1]);
        query
    }

    #[test]
    fn host_name_resolves_to_the_address_in_it() {
        let named = with_host_name("10.213.0.2:2380").expect("a name");
        let name = named.strip_suffix(":2380").expect("the port");
        let whole = query(name, 1);
        assert!(respond(&whole).expect("a response").ends_with(&[10, 213, 0, 2]));
        assert!((0..whole.len()).all(|length| respond(&whole[..length]).is_none()));

        let code_and_answers = |query: Vec<u8>| respond(&query).map(|response| (response[3] & 0xf, response[7]));
        assert_eq!(code_and_answers(query(name, 28)), Some((0, 0)));
        assert_eq!(code_and_answers(query("other.test", 1)), Some((NAME_ERROR, 0)));
    }
}
