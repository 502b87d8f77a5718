//! The latest scrapes of nodes, which this server shares with the others so that each node is scraped once.
//!
//! All servers want a node's metrics at the same moment. The first request starts the scrape, and the others join it.

use std::collections::{HashMap, VecDeque};
use std::io;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_metrics::series::Millis;

use super::target::Scraped;
use crate::{limits, protocol};

/// A node and a scrape time.
type Key = (String, Millis);

#[derive(Default)]
pub(crate) struct SharedScrapes(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    scrapes: HashMap<Key, Shared<BoxFuture<'static, Scraped>>>,
    /// The keys with their start times, oldest first.
    began: VecDeque<(Instant, Key)>,
}

impl SharedScrapes {
    /// Returns the scrape of `node` for the time `at`. `scrape` runs only if no recent call has asked for the same.
    pub(super) async fn get(&self, node: &str, at: Millis, scrape: BoxFuture<'static, Scraped>) -> Scraped {
        let shared = {
            let (Recent { scrapes, began }, now) = (&mut *self.0.lock(), clock::now());
            while let Some((_, key)) = began.pop_front_if(|(time, _)| now - *time > limits::SCRAPE_SHARED) {
                scrapes.remove(&key);
            }
            let start = |key: &Key| {
                began.push_back((now, key.clone()));
                scrape.shared()
            };
            scrapes.entry((node.to_owned(), at)).or_insert_with_key(start).clone()
        };
        shared.await
    }
}

/// Encodes scrapes for another server, one frame each: the duration, and the text in Snappy unless the node is down. The
/// frame of a missing scrape is empty.
pub(super) fn encode(scrapes: &[Option<Scraped>]) -> io::Result<Vec<u8>> {
    let (mut body, mut encoder) = (Vec::new(), snap::raw::Encoder::new());
    for scraped in scrapes {
        let mut frame = Vec::new();
        if let Some(Scraped { text, seconds }) = scraped {
            frame.extend(seconds.to_be_bytes());
            if let Some(text) = text {
                frame.extend(encoder.compress_vec(text)?);
            }
        }
        protocol::write_frame(&mut body, &frame)?;
    }
    Ok(body)
}

pub(super) fn max_encoded_bytes(scrapes: usize) -> usize {
    scrapes * (protocol::header(&[]).len() + size_of::<f64>() + snap::raw::max_compress_len(limits::SCRAPE_BYTES))
}

/// `None` if `body` is corrupt, or does not have `count` scrapes.
pub(super) fn decode(body: Bytes, count: usize) -> Option<Vec<Option<Scraped>>> {
    let decode = |frame: Bytes| if frame.is_empty() { Some(None) } else { decode_scrape(&frame).map(Some) };
    let scrapes: Vec<_> = protocol::frames(body).take(count + 1).map(decode).collect::<Option<_>>()?;
    (scrapes.len() == count).then_some(scrapes)
}

fn decode_scrape(frame: &[u8]) -> Option<Scraped> {
    let (seconds, compressed) = frame.split_first_chunk()?;
    let text = match snap::raw::decompress_len(compressed).ok()? {
        _ if compressed.is_empty() => None,
        bytes if bytes > limits::SCRAPE_BYTES => return None,
        _ => Some(snap::raw::Decoder::new().decompress_vec(compressed).ok()?.into()),
    };
    Some(Scraped { text, seconds: f64::from_be_bytes(*seconds) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn servers_share_one_scrape_per_node_and_time() {
        let scrapes = SharedScrapes::default();
        let get = async |node, at, text: &'static str| {
            let scrape =
                clock::sleep(Duration::from_secs(1)).map(move |()| Scraped { text: Some(text.into()), seconds: 1.0 });
            scrapes.get(node, at, scrape.boxed()).await.text.unwrap_or_default()
        };
        let (first, joined, other) = tokio::join!(get("a", 0, "1"), get("a", 0, "2"), get("b", 0, "3"));
        assert_eq!([first, joined, other, get("a", 0, "4").await, get("a", 30, "5").await], ["1", "1", "3", "1", "5"]);
        clock::sleep(limits::SCRAPE_SHARED).await;
        get("a", 60, "6").await;
        assert_eq!(scrapes.0.lock().scrapes.len(), 1);
    }

    #[test]
    fn missing_failed_and_empty_scrapes_differ() {
        let scraped = |text| Some(Scraped { text, seconds: 0.5 });
        let scrapes = vec![None, scraped(None), scraped(Some(Bytes::new())), scraped(Some("up 1\n".into()))];
        let body = Bytes::from(encode(&scrapes).expect("encoded"));
        assert!((0..body.len()).all(|length| decode(body.slice(..length), 4).is_none()));
        assert_eq!((decode(body.clone(), 3), decode(body, 4)), (None, Some(scrapes)));
        assert_eq!(decode_scrape(b"12345678\xff\xff\xff\x7f\0"), None, "it would have 256 MiB");
    }
}
