//! Prints responses to standard output, in etcdctl's five formats.
//!
//! A format that a response does not support is an error with etcdctl's code, after the command has been executed.

mod fields;
mod json;
mod simple;
mod table;

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;

use bytes::Bytes;
use pintle_proto::authpb::Permission;
use pintle_proto::etcdserverpb as e;
use prost::Message;

use super::rpc::Response as Named;
use super::snapshot::FileStatus;
use super::{Done, Failure};

/// The exit code that a shell reports for SIGPIPE: 128 plus the signal's number.
const BROKEN_PIPE: u8 = 141;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        Ok(match text {
            "simple" => Self::Simple,
            "fields" => Self::Fields,
            "json" => Self::Json,
            "protobuf" => Self::Protobuf,
            "table" => Self::Table,
            _ => return Err(Failure::bad_feature("unsupported output format")),
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
        }
    }
}

/// A result to print.
pub enum Output<'a> {
    Get(&'a e::RangeResponse),
    Put(&'a e::PutResponse),
    Del(&'a e::DeleteRangeResponse),
    Txn(&'a e::TxnResponse),
    Watch(&'a e::WatchResponse),
    Grant(&'a e::LeaseGrantResponse),
    KeepAlive(&'a e::LeaseKeepAliveResponse),
    TimeToLive(&'a e::LeaseTimeToLiveResponse, Keys),
    Leases(&'a e::LeaseLeasesResponse),
    MemberList(&'a e::MemberListResponse),
    Health(&'a [Health]),
    Status(&'a [(String, e::StatusResponse)]),
    HashKv(&'a [(String, e::HashKvResponse)]),
    /// The old leader and the new one.
    Moved(u64, u64),
    Alarm(&'a e::AlarmResponse),
    File(&'a FileStatus),
    Role(&'a str, &'a e::AuthRoleGetResponse),
    Roles(&'a e::AuthRoleListResponse),
    /// A message in the simple format, and the whole response in the machine-readable ones. `fields` prints its header,
    /// or is unsupported.
    Message {
        text: String,
        whole: Encoded,
        in_fields: bool,
    },
}

/// Whether a lease's keys were requested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    Requested,
    NotRequested,
}

/// An encoded response of any type.
pub struct Encoded {
    name: &'static str,
    bytes: Vec<u8>,
    header: e::ResponseHeader,
}

impl Encoded {
    pub fn of<A: Named>(response: &A) -> Self {
        Self { name: A::NAME, bytes: response.encode_to_vec(), header: response.header() }
    }
}

/// The health of one member.
pub struct Health {
    pub endpoint: String,
    pub health: bool,
    pub took: String,
    pub error: String,
}

#[derive(Clone, Copy)]
pub struct Printer {
    pub format: Format,
    pub hex: bool,
    pub value_only: bool,
}

impl Printer {
    /// Prints a result.
    ///
    /// # Errors
    /// The result does not support the format, or standard output is closed.
    pub fn print(self, response: &Output<'_>) -> Done {
        let printed = match self.format {
            Format::Simple => Some(simple::text(response, self)),
            Format::Fields => fields::text(response),
            Format::Json => json::text(response, self.hex),
            Format::Protobuf => protobuf(response),
            Format::Table => table::text(response).map(String::into_bytes),
        };
        let unsupported = || Failure::bad_feature(format!("{} not supported as output format", self.format.name()));
        out(printed.ok_or_else(unsupported)?)
    }

    /// Prints `text` in the simple format, and the response in the others.
    pub(crate) fn print_message<A: Named>(self, text: String, response: &A) -> Done {
        self.print(&Output::Message { text, whole: Encoded::of(response), in_fields: true })
    }

    /// Like [`Self::print_message`], for responses that do not support `fields`.
    pub(crate) fn print_message_without_fields<A: Named>(self, text: String, response: &A) -> Done {
        self.print(&Output::Message { text, whole: Encoded::of(response), in_fields: false })
    }
}

/// Writes to standard output, unbuffered and in one piece, because a reader waits for every event.
///
/// # Errors
/// If the pipe is closed, a silent failure with the exit code that a shell reports for SIGPIPE.
pub fn out(text: impl AsRef<[u8]>) -> Done {
    let written = std::io::stdout().as_fd().try_clone_to_owned().and_then(|fd| File::from(fd).write_all(text.as_ref()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => Failure::silent(BROKEN_PIPE),
        _ => Failure::error(format!("write to standard output: {error}")),
    })
}

/// Draws a table for commands that etcdctl does not have. Each row has one cell per heading.
pub fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    table::draw(headings, rows)
}

fn protobuf(response: &Output<'_>) -> Option<Vec<u8>> {
    // For leases etcdctl prints only the header, and scripts rely on that.
    let header = |header: &Option<e::ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Some(match response {
        Output::Get(response) => response.encode_to_vec(),
        Output::Put(response) => response.encode_to_vec(),
        Output::Del(response) => response.encode_to_vec(),
        Output::Txn(response) => response.encode_to_vec(),
        Output::Watch(response) => {
            let shown = e::WatchResponse { watch_id: 0, cancel_reason: String::new(), ..(*response).clone() };
            shown.encode_to_vec()
        }
        Output::Grant(response) => header(&response.header),
        Output::KeepAlive(response) => header(&response.header),
        Output::TimeToLive(response, _) => header(&response.header),
        Output::Leases(response) => header(&response.header),
        Output::MemberList(response) => response.encode_to_vec(),
        Output::Alarm(response) => response.encode_to_vec(),
        Output::Role(_, response) => response.encode_to_vec(),
        Output::Roles(response) => response.encode_to_vec(),
        Output::Message { whole, .. } => whole.bytes.clone(),
        Output::Health(_) | Output::Status(_) | Output::HashKv(_) | Output::Moved(..) | Output::File(_) => {
            return None;
        }
    })
}

/// Returns the rows of a member list, for the simple and table formats.
fn member_rows(response: &e::MemberListResponse) -> Vec<Vec<String>> {
    let row = |member: &e::Member| {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

fn status_rows(list: &[(String, e::StatusResponse)]) -> Vec<Vec<String>> {
    let row = |(endpoint, status): &(String, e::StatusResponse)| {
        let member = status.header.unwrap_or_default().member_id;
        vec![
            endpoint.clone(),
            format!("{member:x}"),
            status.version.clone(),
            super::go::size(u64::try_from(status.db_size).unwrap_or_default()),
            (status.leader == member).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
        ]
    };
    list.iter().map(row).collect()
}

fn hash_rows(list: &[(String, e::HashKvResponse)]) -> Vec<Vec<String>> {
    list.iter().map(|(endpoint, hash)| vec![endpoint.clone(), hash.hash.to_string()]).collect()
}

fn file_rows(status: &FileStatus) -> Vec<Vec<String>> {
    let size = super::go::size(status.bytes);
    vec![vec![format!("{:x}", status.hash), status.revision.to_string(), status.keys.to_string(), size]]
}

fn health_rows(list: &[Health]) -> Vec<Vec<String>> {
    let row = |one: &Health| vec![one.endpoint.clone(), one.health.to_string(), one.took.clone(), one.error.clone()];
    list.iter().map(row).collect()
}

/// Returns whether a permission allows reading, and whether it allows writing.
fn allows(permission: &Permission) -> (bool, bool) {
    (permission.perm_type != 1, permission.perm_type != 0)
}

fn event_type(event: &pintle_proto::mvccpb::Event) -> &'static str {
    if event.r#type == 0 { "PUT" } else { "DELETE" }
}

fn alarm_type(alarm: i32) -> String {
    match alarm {
        0 => "NONE".to_owned(),
        1 => "NOSPACE".to_owned(),
        2 => "CORRUPT".to_owned(),
        other => other.to_string(),
    }
}

fn permission_type(kind: i32) -> &'static str {
    match kind {
        0 => "READ",
        1 => "WRITE",
        _ => "READWRITE",
    }
}

fn line(text: &mut Vec<u8>, bytes: &[u8]) {
    text.extend_from_slice(bytes);
    text.push(b'\n');
}

/// Formats bytes as `\x61\x62`.
fn hexed(bytes: &Bytes) -> Vec<u8> {
    bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()).collect()
}
