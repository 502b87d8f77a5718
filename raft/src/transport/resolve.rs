//! Resolves the host names of peers, so that a slow name server delays only the first connection to each.
//!
//! Always holds: a name has at most one lookup under way. It runs on a thread of its own, because it cannot be
//! cancelled, and Raft's few blocking threads are needed for the disk.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::thread;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::watch;

use crate::limits;

/// A cache of the last known addresses of each `host:port`.
#[derive(Clone)]
pub(super) struct Resolver {
    look_up: Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>,
    names: Arc<Mutex<BTreeMap<String, Entry>>>,
}

struct Entry {
    /// The result of the last lookup that succeeded, which outlasts an outage of the name server.
    known: Vec<SocketAddr>,
    latest: Lookup,
}

pub(super) struct Resolved {
    pub addresses: Vec<SocketAddr>,
    /// The latest lookup, if `addresses` may be from an earlier one.
    pub refresh: Option<Lookup>,
}

/// One lookup, under way or finished.
#[derive(Clone)]
pub(super) struct Lookup(watch::Receiver<Option<Finished>>);

#[derive(Clone)]
struct Finished {
    at: Instant,
    result: Result<Vec<SocketAddr>, String>,
}

impl Resolver {
    /// The system's resolver. The process has one cache, because a joining member makes a new client for each attempt.
    pub fn system() -> Self {
        static SYSTEM: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(|name| Ok(name.to_socket_addrs()?.collect())));
        Self::clone(&SYSTEM)
    }

    pub fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { look_up: Arc::new(look_up), names: Arc::default() }
    }

    /// Returns the last known addresses at once. Waits for a lookup only if none are known.
    pub async fn resolve(&self, name: &str) -> io::Result<Resolved> {
        if let Ok(address) = name.parse::<SocketAddr>() {
            return Ok(Resolved { addresses: vec![address], refresh: None });
        }
        let (known, lookup) = self.refresh(name)?;
        if known.is_empty() {
            return Ok(Resolved { addresses: lookup.wait(name).await?, refresh: None });
        }
        Ok(Resolved { addresses: known, refresh: Some(lookup) })
    }

    /// Whether a current lookup of `host` yields `ip`. A lookup that fails or is late does not.
    pub async fn confirms(&self, host: &str, ip: IpAddr) -> bool {
        let name = format!("{host}:0");
        let Ok((_, lookup)) = self.refresh(&name) else { return false };
        let addresses = lookup.wait(&name).await.unwrap_or_default();
        addresses.iter().any(|address| address.ip().to_canonical() == ip)
    }

    /// Starts a lookup unless one is under way or recent. Returns the known addresses and the latest lookup.
    fn refresh(&self, name: &str) -> io::Result<(Vec<SocketAddr>, Lookup)> {
        let mut names = self.names.lock();
        if let Some(entry) = names.get_mut(name) {
            if let Some(Finished { at, result }) = entry.latest.finished() {
                if let Ok(addresses) = result {
                    entry.known = addresses;
                }
                if at.elapsed() >= limits::LOOKUP_INTERVAL {
                    entry.latest = self.start(name)?;
                }
            }
            return Ok((entry.known.clone(), entry.latest.clone()));
        }

        if names.len() >= limits::RESOLVED_NAMES {
            let finished = names.iter().filter_map(|(name, entry)| Some((entry.latest.finished()?.at, name.clone())));
            let (_, oldest) = finished.min().ok_or_else(|| io::Error::other("too many name lookups are under way"))?;
            names.remove(&oldest);
        }
        let latest = self.start(name)?;
        names.insert(name.to_owned(), Entry { known: Vec::new(), latest: latest.clone() });
        Ok((Vec::new(), latest))
    }

    fn start(&self, name: &str) -> io::Result<Lookup> {
        let (sender, receiver) = watch::channel(None);
        let look_up = Arc::clone(&self.look_up);
        let name = name.to_owned();
        thread::Builder::new().name("raft-lookup".to_owned()).spawn(move || {
            let result = look_up(&name).map_err(|error| error.to_string());
            sender.send_replace(Some(Finished { at: clock::now(), result }));
        })?;
        Ok(Lookup(receiver))
    }
}

impl Lookup {
    /// Whether the name turned out not to have `address` any more; `None` while the lookup is under way.
    pub fn rules_out(&self, address: SocketAddr) -> Option<bool> {
        Some(self.finished()?.result.is_ok_and(|addresses| !addresses.contains(&address)))
    }

    fn finished(&self) -> Option<Finished> {
        self.0.borrow().clone()
    }

    /// Waits for [`limits::LOOKUP_WAIT`] at most. The lookup goes on after that, and serves a later attempt.
    async fn wait(mut self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if self.finished().is_none() {
            // The value tells whether the wait has timed out.
            let _ = clock::timeout(limits::LOOKUP_WAIT, self.0.changed()).await;
        }
        let result = match self.finished() {
            Some(finished) => finished.result,
            None => Err("the name server has not responded yet".to_owned()),
        };
        result.map_err(|reason| io::Error::other(format!("resolve {name}: {reason}")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const NAME: &str = "peer.test:2380";

    /// A resolver whose lookups each wait for one response from the test.
    fn scripted() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (respond, responses) = mpsc::channel::<io::Result<Vec<SocketAddr>>>();
        let responses = Mutex::new(responses);
        (Resolver::new(move |_| responses.lock().recv().map_err(io::Error::other)?), respond)
    }

    fn address(last: u8) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, last], 2380))
    }

    async fn until_finished(mut lookup: Lookup) {
        clock::timeout(Duration::from_secs(30), lookup.0.wait_for(Option::is_some)).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn slow_lookup_is_shared_and_outlives_its_callers() {
        let (resolver, respond) = scripted();
        let (_, first) = resolver.refresh(NAME).unwrap();
        let error = resolver.resolve(NAME).await.err().unwrap();
        assert!(error.to_string().contains("has not responded yet"), "{error}");
        assert!(resolver.refresh(NAME).unwrap().1.0.same_channel(&first.0));

        respond.send(Ok(vec![address(1)])).unwrap();
        until_finished(first).await;
        assert_eq!(resolver.resolve(NAME).await.unwrap().addresses, [address(1)]);
    }

    #[tokio::test]
    async fn last_known_addresses_serve_until_a_lookup_finds_others() {
        let (resolver, respond) = scripted();
        respond.send(Ok(vec![address(1)])).unwrap();
        until_finished(resolver.refresh(NAME).unwrap().1).await;

        for (response, has_moved) in [(Err(io::Error::other("down")), false), (Ok(vec![address(2)]), true)] {
            clock::sleep(limits::LOOKUP_INTERVAL).await;
            let resolved = resolver.resolve(NAME).await.unwrap();
            assert_eq!(resolved.addresses, [address(1)]);
            let refresh = resolved.refresh.unwrap();
            assert_eq!(refresh.rules_out(address(1)), None);

            respond.send(response).unwrap();
            until_finished(refresh.clone()).await;
            assert_eq!(refresh.rules_out(address(1)), Some(has_moved));
        }
        assert_eq!(resolver.resolve(NAME).await.unwrap().addresses, [address(2)]);
    }
}
