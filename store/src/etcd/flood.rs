//! Flood protection for HTTP/2 PING and SETTINGS frames, which are cheap to send but must each be acknowledged.
//!
//! gRPC clients send a ping for each data frame to measure bandwidth, and one every few seconds to check the
//! connection; these are always accepted. Beyond them there is a bounded allowance, and a client that exceeds it is
//! disconnected.

use pintle_base::clock::{self, Instant};

use crate::limits;

const HEADER: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const ACK: u8 = 1;

/// Counts the frames of a connection, after the preface.
pub(super) struct Flood {
    received: Frames,
    sent: Frames,
    /// Number of pings and settings still allowed.
    left: u32,
    /// Time up to which `left` was replenished.
    since: Instant,
    /// Length of the received DATA frames, until it is taken.
    data_bytes: usize,
}

impl Flood {
    pub fn new() -> Self {
        let (received, sent) = (Frames::default(), Frames::default());
        Self { received, sent, left: limits::CONTROL_FRAMES, since: clock::now(), data_bytes: 0 }
    }

    /// Counts received frames; false once the client sent too many.
    #[must_use]
    pub fn received(&mut self, bytes: &[u8]) -> bool {
        let mut requests = 0u32;
        self.received.pass(bytes, |kind, flags, length| {
            if kind == DATA {
                self.data_bytes += length;
            }
            if matches!(kind, PING | SETTINGS) && flags & ACK == 0 {
                requests += 1;
            }
        });
        if requests > 0 {
            self.refill();
        }
        let within = self.left >= requests;
        self.left = self.left.saturating_sub(requests);
        within
    }

    pub fn take_data_bytes(&mut self) -> usize {
        std::mem::take(&mut self.data_bytes)
    }

    fn refill(&mut self) {
        let passed = self.since.elapsed().as_nanos() / limits::CONTROL_FRAME_TIME.as_nanos();
        if passed > 0 {
            self.since = clock::now();
            let passed = u32::try_from(passed).unwrap_or(u32::MAX);
            self.left = self.left.saturating_add(passed).min(limits::CONTROL_FRAMES);
        }
    }

    /// Counts sent frames, each of which allows a ping.
    pub fn sent(&mut self, bytes: &[u8]) {
        let left = &mut self.left;
        self.sent.pass(bytes, |kind, _, _| {
            if matches!(kind, DATA | HEADERS) {
                *left = (*left + 1).min(limits::CONTROL_FRAMES);
            }
        });
    }
}

/// Finds the boundaries of frames in a stream of bytes.
#[derive(Default)]
struct Frames {
    header: [u8; HEADER],
    /// Number of header bytes received.
    have: usize,
    /// Number of payload bytes still to come.
    rest: usize,
}

impl Frames {
    /// Calls `on_frame` with type, flags and length of each frame that begins in `bytes`.
    fn pass(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(u8, u8, usize)) {
        while !bytes.is_empty() {
            let payload = self.rest.min(bytes.len());
            self.rest -= payload;
            bytes = &bytes[payload..];
            let more = (HEADER - self.have).min(bytes.len());
            self.header[self.have..self.have + more].copy_from_slice(&bytes[..more]);
            self.have += more;
            bytes = &bytes[more..];
            if self.have == HEADER {
                let [high, middle, low, kind, flags, ..] = self.header;
                self.rest = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
                self.have = 0;
                on_frame(kind, flags, self.rest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: usize) -> Vec<u8> {
        let [_, high, middle, low] = u32::try_from(payload).unwrap().to_be_bytes();
        let mut frame = vec![high, middle, low, kind, flags, 0, 0, 0, 1];
        frame.resize(HEADER + payload, PING); // bytes of a payload must not be taken for frames
        frame
    }

    #[tokio::test(start_paused = true)]
    async fn one_ping_per_response_is_allowed_in_any_fragmentation() {
        let mut flood = Flood::new();
        let (ping, response) = (frame(PING, 0, 8), frame(DATA, 0, 70_000));
        for size in (1..40).cycle().take(5 * limits::CONTROL_FRAMES as usize) {
            response.chunks(size * 100).for_each(|piece| flood.sent(piece));
            assert!(ping.chunks(size).all(|piece| flood.received(piece)));
        }
        assert_eq!(flood.left, limits::CONTROL_FRAMES - 1);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_with_keepalive_pings_stays_open() {
        let mut flood = Flood::new();
        for _ in 0..10 * limits::CONTROL_FRAMES {
            clock::sleep(std::time::Duration::from_secs(5)).await;
            assert!(flood.received(&frame(PING, 0, 8)));
        }
        assert!(flood.left >= limits::CONTROL_FRAMES - 1);
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_pings_and_settings_closes_connection() {
        for kind in [PING, SETTINGS] {
            let mut flood = Flood::new();
            let many = frame(kind, 0, 0).repeat(limits::CONTROL_FRAMES as usize);
            assert!(flood.received(&many));
            assert!(flood.received(&frame(kind, ACK, 0)), "an answer to ours");
            assert!(flood.received(&frame(DATA, 0, 9)));
            assert!(!flood.received(&frame(kind, 0, 0)));
        }
    }
}
