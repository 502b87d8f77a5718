//! Limits connections, in total and per client address.
//!
//! A permit is released when its stream is dropped, even if the stream was upgraded from HTTP.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct Permits {
    all: Arc<Semaphore>,
    by_address: Arc<Mutex<HashMap<IpAddr, usize>>>,
    per_address: usize,
}

/// A connection slot that is not yet assigned to an address.
pub(super) struct Vacancy(OwnedSemaphorePermit);

/// A connection slot in use, released on drop.
pub(super) struct Permit {
    _permit: OwnedSemaphorePermit,
    by_address: Arc<Mutex<HashMap<IpAddr, usize>>>,
    address: IpAddr,
}

impl Permits {
    pub fn new(all: usize, per_address: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(all)), by_address: Arc::default(), per_address }
    }

    /// Waits for a free slot.
    pub async fn vacancy(&self) -> io::Result<Vacancy> {
        Arc::clone(&self.all).acquire_owned().await.map(Vacancy).map_err(io::Error::other)
    }

    /// `None` if the address has its share already.
    pub fn take(&self, vacancy: Vacancy, address: IpAddr) -> Option<Permit> {
        let address = client(address);
        let mut by_address = self.by_address.lock();
        let held = by_address.entry(address).or_default();
        if *held >= self.per_address {
            return None;
        }
        *held += 1;
        Some(Permit { _permit: vacancy.0, by_address: Arc::clone(&self.by_address), address })
    }
}

/// Returns the address that counts as one client. For IPv6 that is the /64, in which one machine can pick any address.
fn client(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) >> 64 << 64).into()),
        address => address,
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut by_address = self.by_address.lock();
        if let Some(held) = by_address.get_mut(&self.address) {
            *held -= 1;
            if *held == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}

impl Permit {
    /// Ties the permit to `stream`.
    pub fn held_by<S>(self, stream: S) -> Held<S> {
        Held { stream, _connection_permit: self }
    }
}

/// A stream with its permit.
pub(super) struct Held<S> {
    stream: S,
    _connection_permit: Permit,
}

impl<S: AsyncRead + Unpin> AsyncRead for Held<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Held<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CONNECTIONS, CONNECTIONS_PER_ADDRESS};

    fn address(text: &str) -> IpAddr {
        text.parse().expect("address")
    }

    #[tokio::test]
    async fn one_address_cannot_take_all_connection_slots() {
        let permits = Permits::new(4, 2);
        let take = async |text: &str| permits.take(permits.vacancy().await.expect("open"), address(text));
        let first = take("10.0.0.1").await.expect("a place");
        let second = take("::ffff:10.0.0.1").await.expect("a place");
        assert!(take("10.0.0.1").await.is_none());
        let other = take("10.0.0.2").await.expect("others still get one");
        drop(first);
        let third = take("10.0.0.1").await.expect("a place was given back");
        drop((second, third, other));
        assert!(permits.by_address.lock().is_empty(), "nothing is kept of who has gone");
        assert_eq!(permits.all.available_permits(), 4);
    }

    #[test]
    fn ipv6_network_counts_as_one_client() {
        assert_eq!(client(address("2001:db8:1:2:3::4")), client(address("2001:db8:1:2:ffff::1")));
        assert_ne!(client(address("2001:db8:1:2::1")), client(address("2001:db8:1:3::1")));
    }

    #[tokio::test]
    async fn connections_stop_exactly_at_their_limits() {
        let permits = Permits::new(CONNECTIONS, CONNECTIONS_PER_ADDRESS);
        let take = async |text: &str| permits.take(permits.vacancy().await.expect("open"), address(text));

        let mut held = Vec::new();
        while let Some(permit) = take("10.0.0.1").await {
            held.push(permit);
        }
        assert_eq!(held.len(), CONNECTIONS_PER_ADDRESS);

        while permits.all.available_permits() > 0 {
            held.push(take("10.0.0.2").await.expect("a slot"));
        }
        assert_eq!(held.len(), CONNECTIONS);
    }
}
