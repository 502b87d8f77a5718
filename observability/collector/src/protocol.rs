//! The protocol between a server and its [`crate::databases`], over a Unix socket. Both ends are the same binary, so it
//! has no version.
//!
//! Each call has its own connection, and closing it cancels a query. A frame is a length and that many bytes.
//! Calls, messages and results are JSON.
//!
//! 1. The server sends a [`Call`], any number of payload frames, and an empty frame.
//! 2. The databases send [`Message`]s. The server answers each [`Callback`] with one frame.
//! 3. [`Message::Done`] is followed by a frame with the body.

use std::io::{self, Read, Write};
use std::ops::Range;

use pintle_api::status::Status;
use pintle_metrics::series::Millis;
use serde::{Deserialize, Serialize};

use crate::{Options, Target, limits};

pub(crate) type Parameters = Vec<(String, String)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Stores a scrape. The payload is the target's response, if there was one. Without a response, a target that
    /// `exists` is recorded as down. Returns the number of refused samples.
    Scrape {
        target: Target,
        at: Millis,
        exists: bool,
    },
    /// Stores the object metrics, one [`Sample`] per payload frame. Returns the number of refused samples.
    ScrapeObjects {
        at: Millis,
    },
    /// Returns the periods without metrics.
    Gaps,
    /// Returns metrics for another server: the end of the exported period, and a block.
    Export(Range<Millis>),
    /// Stores the block in the payload.
    Import(Range<Millis>),
    /// Returns the cursor that was stored with the last lines of `source`.
    Cursor {
        kind: Kind,
        source: String,
    },
    /// Stores the page of lines in the payload.
    AppendPage(Target),
    AppendEvents {
        cursor: String,
        lines: Vec<EventLine>,
    },
    /// Syncs a database, and deletes what has expired.
    Maintain(Kind),
    /// Returns the name and the bytes on disk of each open database.
    Usage,
    PromQl {
        path: String,
        parameters: Parameters,
    },
    LogQl {
        path: String,
        parameters: Parameters,
    },
}

/// A kind of retained data. Each has its own database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Metrics,
    Logs,
    Audit,
    Events,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Logs, Self::Audit, Self::Events, Self::Metrics];

    /// The name of its directory.
    pub fn name(self) -> &'static str {
        match self {
            Self::Metrics => "metrics",
            Self::Logs => "logs",
            Self::Audit => "audit",
            Self::Events => "events",
        }
    }

    /// Its size limit on disk; 0 if it is not retained.
    pub fn bytes(self, options: &Options) -> u64 {
        match self {
            Self::Metrics => options.metrics_bytes,
            Self::Logs => options.logs_bytes,
            Self::Audit => options.audit_bytes,
            Self::Events => options.events_bytes,
        }
    }
}

/// One object metric. A large cluster has a million, so they are not sent as JSON.
#[derive(Debug, PartialEq)]
pub(crate) struct Sample<'a> {
    pub name: &'a str,
    pub labels: Vec<(&'a str, &'a str)>,
    pub value: f64,
}

impl<'a> Sample<'a> {
    /// It occurs in no UTF-8 text.
    const SEPARATOR: u8 = 0xff;

    pub fn encode(name: &str, labels: &[(&str, &str)], value: f64) -> Vec<u8> {
        let mut frame = [&value.to_be_bytes()[..], name.as_bytes()].concat();
        for text in labels.iter().flat_map(|(name, value)| [name, value]) {
            frame.push(Self::SEPARATOR);
            frame.extend_from_slice(text.as_bytes());
        }
        frame
    }

    pub fn decode(frame: &'a [u8]) -> Option<Self> {
        let (value, texts) = frame.split_first_chunk()?;
        let mut texts = texts.split(|byte| *byte == Self::SEPARATOR).map(|text| std::str::from_utf8(text).ok());
        let mut sample = Self { name: texts.next()??, labels: Vec::new(), value: f64::from_be_bytes(*value) };
        while let Some(name) = texts.next() {
            sample.labels.push((name?, texts.next()??));
        }
        Some(sample)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EventLine {
    pub namespace: String,
    /// Nanoseconds since 1970.
    pub at: i64,
    pub text: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    Callback(Callback),
    Done { code: u16, is_json: bool },
    Failed(Status),
}

/// What only the server knows. The answer is a text, and empty means no.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Callback {
    /// May the query's user `GET` this path of the Kubernetes API?
    MayGet(String),
    /// Which CronJob owns this Job?
    CronJobOf { namespace: String, job: String },
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(bytes)?)
}

pub(crate) fn header(frame: &[u8]) -> [u8; 8] {
    (frame.len() as u64).to_be_bytes()
}

pub(crate) fn length(header: [u8; 8]) -> io::Result<usize> {
    let length = usize::try_from(u64::from_be_bytes(header)).ok().filter(|length| *length <= limits::FRAME_BYTES);
    length.ok_or_else(|| io::Error::other(format!("a message has more than {} MiB", limits::FRAME_BYTES >> 20)))
}

pub(crate) fn write_frame(out: &mut impl Write, frame: &[u8]) -> io::Result<()> {
    out.write_all(&header(frame))?;
    out.write_all(frame)
}

pub(crate) fn read_frame(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut header = [0; 8];
    input.read_exact(&mut header)?;
    let mut frame = vec![0; length(header)?];
    input.read_exact(&mut frame)?;
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_keeps_any_text_and_value() {
        let sample = Sample { name: "a", labels: vec![("empty", ""), ("b", "\0\n\"\u{ff}")], value: f64::INFINITY };
        assert_eq!(Sample::decode(&Sample::encode(sample.name, &sample.labels, sample.value)), Some(sample));
        assert_eq!(Sample::decode(b"12345678name\xfflabel"), None);
    }
}
