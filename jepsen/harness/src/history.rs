//! The history of a run: client requests and responses, watch events, and faults, as one JSON object per line.
//!
//! The harness appends to it during the run. The checker, the report and users can read it at any later time, on any
//! machine.
//!
//! Always holds: lines are in the order in which the harness observed them, and a request is written before it is sent.
//! A reader refuses formats that it does not know. A truncated last line, left by a killed harness, is not an error.
//!
//! Format 1 has only records. Format 2 adds notes about the run, and a run that completes ends it with its findings.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::history::*;
use crate::findings::Findings;

/// Internal. The format that runs write.
#[doc(hidden)]
pub const CURRENT_FORMAT: u32 = 2;
/// The format of earlier releases, which has no notes.
pub(crate) const RECORDS_ONLY_FORMAT: u32 = 1;

/// Longest line; far above the request size limit of any store.
const LINE_BYTES: u64 = 64 << 20;
/// Longest run, in microseconds. Readers allocate memory for each second of a history.
const LONGEST: u64 = 30 * 24 * 3_600 * 1_000_000;

/// The first line.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Opening {
    #[serde(rename = "pintle-jepsen")]
    pub format: u32,
    /// Wall-clock time, RFC 3339.
    pub begun: String,
    /// Name and version of the system under test.
    pub system: String,
    pub members: Vec<String>,
    /// Seed of the requests and faults.
    pub seed: u64,
    /// All keys of the run begin with it.
    pub prefix: String,
    /// The command that repeats the run.
    #[serde(default)]
    pub command: String,
    /// Faults that were requested by name, and that the run must inject.
    #[serde(default)]
    pub promised: Vec<String>,
    /// Keys are objects of the Kubernetes API, which expose only their last revision.
    #[serde(default)]
    pub objects: bool,
}

/// A line about the run as a whole. The checker does not see it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Note {
    /// The limits of `--expect`.
    Expect(String),
    /// The run has completed.
    Findings(Findings),
}

/// Like a record, a note has the microseconds since the run began.
#[derive(Serialize, Deserialize)]
struct NoteLine {
    at: u64,
    #[serde(flatten)]
    note: Note,
}

/// Every other line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Microseconds since the run began.
    pub at: u64,
    #[serde(flatten)]
    pub event: Event,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// A client is about to send a request to a member.
    Begin { op: u64, member: usize, request: Request },
    /// The outcome of that request.
    End { op: u64, outcome: Outcome },
    /// A watch of all keys is about to start from a revision. A resumed watch keeps its number.
    Watch { watch: u32, member: usize, from: i64 },
    /// All changes that a watch shows of one revision.
    Shown { watch: u32, revision: i64, changes: Vec<Change> },
    /// A progress notification: the watch has delivered everything up to a revision.
    Progress { watch: u32, revision: i64 },
    /// The hash of everything that a member stores at a revision.
    Hash { member: usize, revision: i64, hash: u32 },
    /// The desired replica count of a ReplicaSet.
    Set { set: String, revision: i64, replicas: usize },
    /// A pod of a ReplicaSet has begun, or is about to end.
    Pod { pod: String, set: String, revision: i64, lives: bool },
    /// The status that a member reported.
    Status { member: usize, status: Status },
    Fault {
        fault: u32,
        state: FaultState,
        kind: String,
        members: Vec<usize>,
        evidence: String,
        /// When the harness began to inject the fault, which may take effect before there is evidence. 0 means the time
        /// of the record.
        #[serde(default, skip_serializing_if = "is_never")]
        began: u64,
    },
    /// The user's own command ended, with its error if it failed.
    Command { began: u64, failed: Option<String> },
    /// All faults are over, and the last requests of all clients have completed.
    Healed {},
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub up: bool,
    pub leads: bool,
    pub term: u64,
    pub revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultState {
    /// The fault took effect, as the evidence shows.
    Confirmed,
    /// It is over.
    Healed,
    /// The fault could not be injected, or was not seen to take effect.
    Failed,
    /// It is not possible here.
    Skipped,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    Put {
        key: String,
        value: String,
        #[serde(default, skip_serializing_if = "is_zero")]
        lease: i64,
    },
    Delete(Keys),
    Get {
        #[serde(flatten)]
        keys: Keys,
        /// 0 reads the newest revision.
        #[serde(default, skip_serializing_if = "is_zero")]
        revision: i64,
        /// Served by the member alone, whose state may be stale.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        serializable: bool,
    },
    Txn {
        when: Vec<Condition>,
        then: Vec<Request>,
        otherwise: Vec<Request>,
    },
    Grant {
        lease: i64,
        seconds: i64,
    },
    Renew {
        lease: i64,
    },
    Revoke {
        lease: i64,
    },
    Compact {
        revision: i64,
    },
}

impl Request {
    /// Whether it may change something.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Delete(_) | Self::Revoke { .. } => true,
            Self::Txn { then, otherwise, .. } => then.iter().chain(otherwise).any(Self::is_write),
            _ => false,
        }
    }
}

/// One key, or all from `key` to before `end`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    pub key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
}

/// A comparison that must hold for a transaction to take its first branch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Revision of the last change, 0 without the key.
    Modified {
        key: String,
        is: i64,
    },
    /// Revision at which the key came into being, 0 without it.
    Created {
        key: String,
        is: i64,
    },
    Value {
        key: String,
        is: String,
    },
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub key: String,
    pub value: String,
    pub created: i64,
    pub modified: i64,
    pub version: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lease: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    Put(Item),
    Delete(String),
}

impl Change {
    pub fn key(&self) -> &str {
        match self {
            Self::Put(item) => &item.key,
            Self::Delete(key) => key,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Done {
        revision: i64,
        answer: Response,
    },
    /// The request certainly had no effect.
    Refused(String),
    /// The request may have taken effect, or may do so later.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    Put,
    Deleted(i64),
    Items(Vec<Item>),
    Txn {
        held: bool,
        answers: Vec<Response>,
    },
    /// The seconds that a lease has left; 0 if there is no such lease.
    Lease(i64),
    Revoked,
    Compacted,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

fn is_never(time: &u64) -> bool {
    *time == 0
}

/// Appends to a history.
pub struct Writer {
    file: BufWriter<File>,
    path: PathBuf,
    opening: Opening,
}

impl Writer {
    /// # Errors
    /// If the file cannot be made.
    pub fn create(path: &Path, opening: &Opening) -> Result<Self> {
        let file = File::create(path).with_context(|| format!("create the history {}", path.display()))?;
        let file = BufWriter::with_capacity(1 << 16, file);
        let mut writer = Self { file, path: path.to_owned(), opening: opening.clone() };
        writer.line(opening)?;
        Ok(writer)
    }

    pub fn opening(&self) -> &Opening {
        &self.opening
    }

    /// # Errors
    /// If the write fails.
    pub fn append(&mut self, record: &Record) -> Result<()> {
        self.line(record)
    }

    /// Appends a note, if the format has notes.
    pub(crate) fn note(&mut self, at: u64, note: Note) -> Result<()> {
        if self.opening.format == RECORDS_ONLY_FORMAT {
            return Ok(());
        }
        self.line(&NoteLine { at, note })
    }

    fn line(&mut self, value: &impl Serialize) -> Result<()> {
        serde_json::to_writer(&mut self.file, value)
            .map_err(std::io::Error::from)
            .and_then(|()| self.file.write_all(b"\n"))
            .with_context(|| format!("write the history {}", self.path.display()))
    }

    /// # Errors
    /// If the write fails.
    pub fn flush(&mut self) -> Result<()> {
        self.file.flush().with_context(|| format!("write the history {}", self.path.display()))
    }
}

/// Reads a history from its beginning, a line at a time.
pub struct Reader {
    pub opening: Opening,
    /// These two are set once their note has been passed.
    pub(crate) expect: Option<String>,
    pub(crate) findings: Option<Findings>,
    lines: BufReader<File>,
    path: PathBuf,
    line: usize,
}

impl Reader {
    /// # Errors
    /// If there is no such file, or it is no history.
    pub fn open(path: &Path) -> Result<Self> {
        let file = File::open(path).with_context(|| format!("open the history {}", path.display()))?;
        let mut lines = BufReader::with_capacity(1 << 16, file);
        let mut first = Vec::new();
        lines
            .by_ref()
            .take(LINE_BYTES)
            .read_until(b'\n', &mut first)
            .with_context(|| format!("read {}", path.display()))?;
        let what = || format!("{} is no history of pintle-jepsen: its first line says so", path.display());
        let opening: Opening = serde_json::from_slice(&first).with_context(what)?;
        if !(RECORDS_ONLY_FORMAT..=CURRENT_FORMAT).contains(&opening.format) {
            bail!(
                "{} has format {}, this program reads formats up to {CURRENT_FORMAT}: use the version that wrote it",
                path.display(),
                opening.format
            );
        }
        Ok(Self { opening, expect: None, findings: None, lines, path: path.to_owned(), line: 1 })
    }

    /// The next record; `None` at the end.
    ///
    /// # Errors
    /// If a line is damaged.
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        while let Some(line) = self.next_line()? {
            let error = match serde_json::from_slice::<Record>(&line) {
                Ok(record) if record.at > LONGEST => bail!("{}: it is later than a run can last", self.damaged()),
                Ok(record) => return Ok(Some(record)),
                Err(error) => error,
            };

            let Ok(NoteLine { note, .. }) = serde_json::from_slice(&line) else {
                return Err(error).context(self.damaged());
            };
            match note {
                Note::Expect(limits) => self.expect = Some(limits),
                Note::Findings(findings) => self.findings = Some(findings),
            }
        }
        Ok(None)
    }

    /// The next complete line.
    fn next_line(&mut self) -> Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        let read = self.lines.by_ref().take(LINE_BYTES).read_until(b'\n', &mut line);
        read.with_context(|| format!("read {}", self.path.display()))?;
        self.line += 1;

        Ok(line.ends_with(b"\n").then_some(line))
    }

    fn damaged(&self) -> String {
        format!("line {} of {} is damaged", self.line, self.path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again_and_a_cut_line_ends_it() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("history.jsonl");
        let opening = Opening { format: CURRENT_FORMAT, members: vec!["m0".into()], seed: 7, ..Opening::default() };
        let keys = Keys { key: "a".into(), end: Some("b".into()) };
        let item = Item { key: "a".into(), value: "\"\n<".into(), created: 2, modified: 3, version: 2, lease: 9 };
        let condition = Condition::Modified { key: "a".into(), is: 3 };
        let get = Request::Get { keys: keys.clone(), revision: 0, serializable: true };
        let txn =
            Request::Txn { when: vec![condition], then: vec![get.clone()], otherwise: vec![Request::Delete(keys)] };
        let answer = Response::Txn { held: true, answers: vec![Response::Items(vec![item.clone()])] };
        let changes = vec![Change::Put(item), Change::Delete("c".into())];
        let events = [
            Event::Begin { op: 1, member: 0, request: txn },
            Event::End { op: 1, outcome: Outcome::Done { revision: 3, answer } },
            Event::End { op: 2, outcome: Outcome::Unknown("time out".into()) },
            Event::Shown { watch: 0, revision: 3, changes },
            Event::Healed {},
        ];
        let records: Vec<Record> = events.into_iter().zip(5..).map(|(event, at)| Record { at, event }).collect();
        let mut writer = Writer::create(&path, &opening).expect("create");
        records.iter().for_each(|record| writer.append(record).expect("append"));
        writer.note(9, Note::Findings(Findings::default())).expect("note");
        writer.flush().expect("flush");
        File::options().append(true).open(&path).and_then(|mut file| file.write_all(b"{\"at\":9,")).expect("cut");

        let mut reader = Reader::open(&path).expect("open");
        assert_eq!(reader.opening, opening);
        let read = std::iter::from_fn(|| reader.next_record().expect("a record"));
        assert_eq!(read.collect::<Vec<_>>(), records);
        assert_eq!(reader.findings, Some(Findings::default()));
    }

    #[test]
    fn what_is_no_history_is_named() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("x");
        let error = |text: &str| {
            std::fs::write(&path, text).expect("write");
            let mut reader = match Reader::open(&path) {
                Ok(reader) => reader,
                Err(error) => return format!("{error:#}"),
            };
            format!("{:#}", reader.next_record().expect_err("damaged"))
        };
        assert!(error("").contains("is no history"));
        assert!(error("{}\n").contains("is no history"));
        let first = r#"{"pintle-jepsen":3,"begun":"","system":"","members":[],"seed":1,"prefix":""}"#;
        assert!(error(first).contains("format 3, this program reads formats up to 2"));
        let text = error(&format!("{}\nnothing\n", first.replace(":3", ":1")));
        assert!(text.contains("line 2 of") && text.contains("is damaged"), "{text}");
        let text = error(&format!("{}\n{{\"at\":{},\"healed\":{{}}}}\n", first.replace(":3", ":2"), u64::MAX));
        assert!(text.contains("later than a run can last"), "{text}");
    }
}
