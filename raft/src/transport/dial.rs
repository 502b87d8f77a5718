//! Opens TCP connections to peers, and overlaps the attempts.

use std::io;
use std::net::SocketAddr;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pintle_base::clock;
use tokio::net::TcpStream;

use super::resolve::{Lookup, Resolved, Resolver};
use crate::limits;

/// Starts an attempt every [`limits::CONNECT_TIMEOUT`], and returns the result of the first that ends.
///
/// Silence may be a long round trip or a partition. The earlier attempts go on for the first case, and the new ones
/// notice when a partition has healed.
pub(super) async fn hedged<F: Future>(mut attempt: impl FnMut() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(result)) = clock::timeout(limits::CONNECT_TIMEOUT, attempts.next()).await {
            return result;
        }
    }
}

/// Returns the first success, or else all reasons. The error is "refused" only if all attempts were refused.
pub(super) async fn first_success<T, F>(mut attempts: FuturesUnordered<F>) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    let mut kind = io::ErrorKind::ConnectionRefused;
    let mut reasons = Vec::new();
    while let Some(attempt) = attempts.next().await {
        let error = match attempt {
            Ok(success) => return Ok(success),
            Err(error) => error,
        };
        if error.kind() != io::ErrorKind::ConnectionRefused {
            kind = error.kind();
        }
        reasons.push(error.to_string());
    }
    // The same causes give the same text, in whichever order they arrive.
    reasons.sort();
    reasons.dedup();
    Err(io::Error::new(kind, reasons.join("; ")))
}

/// Connects to the first address of `name`, a `host:port`, that accepts.
pub(super) async fn tcp(resolver: &Resolver, name: &str) -> io::Result<(TcpStream, Provisional)> {
    let Resolved { addresses, refresh } = resolver.resolve(name).await?;
    let attempts: FuturesUnordered<_> = addresses.into_iter().map(connect).collect();
    let (stream, address) = first_success(attempts).await?;
    Ok((stream, Provisional(refresh.map(|lookup| (address, lookup)))))
}

async fn connect(address: SocketAddr) -> io::Result<(TcpStream, SocketAddr)> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {:?}", limits::TCP_TIMEOUT));
    let stream = clock::timeout(limits::TCP_TIMEOUT, TcpStream::connect(address)).await.map_err(late)??;
    stream.set_nodelay(true)?;
    Ok((stream, address))
}

/// The cached address that a connection was made to, until a lookup has confirmed it.
///
/// The address may belong to another member by now, as when pods restart. That member would refuse every message, but
/// keep the connection open.
#[derive(Default)]
pub(super) struct Provisional(Option<(SocketAddr, Lookup)>);

impl Provisional {
    /// Fails once the peer's name is known to have other addresses.
    pub fn check(&mut self) -> io::Result<()> {
        let Some((address, lookup)) = &self.0 else { return Ok(()) };
        match lookup.rules_out(*address) {
            Some(true) => return Err(io::Error::other(format!("the peer's name no longer resolves to {address}"))),
            Some(false) => self.0 = None,
            None => (),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the number of the attempt that wins, if the first and each later one take so many milliseconds.
    async fn winner(first: u64, later: u64) -> u32 {
        let mut started = 0;
        hedged(|| {
            started += 1;
            let number = started;
            async move {
                clock::sleep(Duration::from_millis(if number == 1 { first } else { later })).await;
                number
            }
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_goes_on_and_lost_one_is_overtaken() {
        assert_eq!(winner(3000, 3000).await, 1);
        assert_eq!(winner(3000, 1).await, 2);
    }

    #[tokio::test]
    async fn peer_counts_as_refusing_only_if_every_address_refuses() {
        use io::ErrorKind::{ConnectionRefused, TimedOut};
        for other in [ConnectionRefused, TimedOut] {
            let errors = [other, ConnectionRefused].map(|kind| Err::<(), _>(io::Error::from(kind)));
            let attempts: FuturesUnordered<_> = errors.into_iter().map(std::future::ready).collect();
            assert_eq!(first_success(attempts).await.unwrap_err().kind(), other);
        }
    }
}
