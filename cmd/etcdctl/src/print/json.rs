//! JSON as etcdctl prints it: protobuf field names, unset fields left out, bytes in base64, enums as numbers. Some
//! responses have a special form, which scripts rely on.

use std::fmt::Write;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_proto::etcdserverpb as e;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};

use super::super::rpc::Response as Named;
use super::{Encoded, Output};

/// Formats a result as one line. Returns `None` if etcdctl has no JSON format for it.
pub fn text(response: &Output<'_>, hex: bool) -> Option<Vec<u8>> {
    let mut text = String::new();
    match response {
        Output::Get(response) => named(&mut text, *response),
        Output::Put(response) => named(&mut text, *response),
        Output::Del(response) => named(&mut text, *response),
        Output::Txn(response) => named(&mut text, *response),
        Output::Watch(response) => watch(&mut text, response),
        Output::Grant(response) => {
            let own = format!("\"ID\":{},\"TTL\":{},\"Error\":{}", response.id, response.ttl, quoted(&response.error));
            lease(&mut text, &response.header, &own);
        }
        Output::KeepAlive(response) => {
            lease(&mut text, &response.header, &format!("\"ID\":{},\"TTL\":{}", response.id, response.ttl));
        }
        Output::TimeToLive(response, _) => time_to_live(&mut text, response),
        Output::Leases(response) => {
            let ids: Vec<String> = response.leases.iter().map(|lease| format!("{{\"id\":{}}}", lease.id)).collect();
            lease(&mut text, &response.header, &format!("\"leases\":[{}]", ids.join(",")));
        }
        Output::MemberList(response) if hex => hex_members(&mut text, response),
        Output::MemberList(response) => named(&mut text, *response),
        Output::Health(list) => {
            let one = |one: &super::Health| {
                let error =
                    if one.error.is_empty() { String::new() } else { format!(",\"error\":{}", quoted(&one.error)) };
                let (endpoint, took) = (quoted(&one.endpoint), quoted(&one.took));
                format!("{{\"endpoint\":{endpoint},\"health\":{},\"took\":{took}{error}}}", one.health)
            };
            array(&mut text, list.iter().map(one));
        }
        Output::Status(list) => {
            array(&mut text, list.iter().map(|(endpoint, response)| of_endpoint(endpoint, "Status", response)))
        }
        Output::HashKv(list) => {
            array(&mut text, list.iter().map(|(endpoint, response)| of_endpoint(endpoint, "HashKV", response)))
        }
        Output::File(status) => {
            let (hash, revision, keys, bytes) = (status.hash, status.revision, status.keys, status.bytes);
            let _ =
                write!(text, "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{keys},\"totalSize\":{bytes}}}");
        }
        Output::Alarm(response) => named(&mut text, *response),
        Output::Role(_, response) => named(&mut text, *response),
        Output::Roles(response) => named(&mut text, *response),
        Output::Message { whole, .. } => any(&mut text, whole),
        Output::Moved(..) => return None,
    }
    text.push('\n');
    Some(text.into_bytes())
}

/// Writes an array. An empty one is `null`, like a nil slice in Go.
fn array(text: &mut String, items: impl ExactSizeIterator<Item = String>) {
    if items.len() == 0 {
        return text.push_str("null");
    }
    text.push('[');
    text.push_str(&items.collect::<Vec<_>>().join(","));
    text.push(']');
}

fn of_endpoint<A: Named>(endpoint: &str, name: &str, response: &A) -> String {
    let mut text = format!("{{\"Endpoint\":{},\"{name}\":", quoted(endpoint));
    named(&mut text, response);
    text.push('}');
    text
}

fn watch(text: &mut String, response: &e::WatchResponse) {
    let events = e::WatchResponse { events: response.events.clone(), ..e::WatchResponse::default() };
    let mut listed = String::new();
    named(&mut listed, &events);
    let listed = listed.strip_prefix("{\"events\":").and_then(|rest| rest.strip_suffix('}')).unwrap_or("[]");
    text.push_str("{\"Header\":");
    header(text, &response.header);
    let (compacted, canceled, created) = (response.compact_revision, response.canceled, response.created);
    let _ = write!(
        text,
        ",\"Events\":{listed},\"CompactRevision\":{compacted},\"Canceled\":{canceled},\"Created\":{created}}}"
    );
}

fn header(text: &mut String, header: &Option<e::ResponseHeader>) {
    let whole = Encoded {
        name: "etcdserverpb.ResponseHeader",
        bytes: header.unwrap_or_default().encode_to_vec(),
        header: e::ResponseHeader::default(),
    };
    any(text, &whole);
}

/// Writes a lease's fields, `own`, into the same object as those of the header.
fn lease(text: &mut String, head: &Option<e::ResponseHeader>, own: &str) {
    header(text, head);
    text.pop();
    if !text.ends_with('{') {
        text.push(',');
    }
    text.push_str(own);
    text.push('}');
}

fn time_to_live(text: &mut String, response: &e::LeaseTimeToLiveResponse) {
    let keys = if response.keys.is_empty() {
        "null".to_owned()
    } else {
        let keys: Vec<String> = response.keys.iter().map(|key| format!("\"{}\"", STANDARD.encode(key))).collect();
        format!("[{}]", keys.join(","))
    };
    let own = format!(
        "\"id\":{},\"ttl\":{},\"granted-ttl\":{},\"keys\":{keys}",
        response.id, response.ttl, response.granted_ttl
    );
    lease(text, &response.header, &own);
}

fn hex_members(text: &mut String, response: &e::MemberListResponse) {
    let header = response.header.unwrap_or_default();
    let (cluster, member) = (header.cluster_id, header.member_id);
    let _ = write!(
        text,
        "{{\"header\":{{\"cluster_id\":\"{cluster:x}\",\"member_id\":\"{member:x}\",\"raft_term\":{}}}",
        header.raft_term
    );
    let list = |urls: &[String]| match urls {
        [] => "null".to_owned(),
        urls => format!("[{}]", urls.iter().map(|url| quoted(url)).collect::<Vec<_>>().join(",")),
    };
    let one = |member: &e::Member| {
        let (peers, clients) = (list(&member.peer_ur_ls), list(&member.client_ur_ls));
        let name = quoted(&member.name);
        format!("{{\"ID\":\"{:x}\",\"name\":{name},\"peerURLs\":{peers},\"clientURLS\":{clients}}}", member.id)
    };
    if !response.members.is_empty() {
        text.push_str(",\"members\":");
        array(text, response.members.iter().map(one));
    }
    text.push('}');
}

fn named<A: Named>(text: &mut String, response: &A) {
    any(text, &Encoded::of(response));
}

fn any(text: &mut String, whole: &Encoded) {
    static POOL: OnceLock<DescriptorPool> = OnceLock::new();
    let pool =
        POOL.get_or_init(|| DescriptorPool::decode(pintle_proto::ETCD_DESCRIPTORS).expect("descriptors of the build"));
    let descriptor = pool.get_message_by_name(whole.name).expect("responses are named as in the protocol");
    let decoded = DynamicMessage::decode(descriptor, &whole.bytes[..]).expect("it was encoded here");
    message(text, &decoded);
}

fn message(text: &mut String, message: &DynamicMessage) {
    text.push('{');
    for field in message.descriptor().fields().filter(|field| message.has_field(field)) {
        if !text.ends_with('{') {
            text.push(',');
        }
        let oneof = field.containing_oneof().map(|oneof| capitalized(oneof.name()));
        if let Some(oneof) = &oneof {
            let _ = write!(text, "\"{oneof}\":{{");
        }
        let _ = write!(text, "\"{}\":", field.name());
        value(text, &message.get_field(&field));
        if oneof.is_some() {
            text.push('}');
        }
    }
    text.push('}');
}

fn value(text: &mut String, value: &Value) {
    match value {
        Value::Bool(value) => push(text, value),
        Value::I32(value) | Value::EnumNumber(value) => push(text, value),
        Value::I64(value) => push(text, value),
        Value::U32(value) => push(text, value),
        Value::U64(value) => push(text, value),
        Value::F32(value) => push(text, value),
        Value::F64(value) => push(text, value),
        Value::String(value) => text.push_str(&quoted(value)),
        Value::Bytes(value) => push(text, format_args!("\"{}\"", STANDARD.encode(value))),
        Value::Message(value) => message(text, value),
        Value::List(list) => {
            text.push('[');
            for (at, item) in list.iter().enumerate() {
                if at > 0 {
                    text.push(',');
                }
                self::value(text, item);
            }
            text.push(']');
        }
        // None of etcd's messages has one.
        Value::Map(_) => text.push_str("{}"),
    }
}

fn push(text: &mut String, value: impl std::fmt::Display) {
    let _ = write!(text, "{value}");
}

fn capitalized(name: &str) -> String {
    let mut letters = name.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

/// Quotes a JSON string with HTML escaping, as Go does.
fn quoted(value: &str) -> String {
    let mut text = String::from("\"");
    for c in value.chars() {
        match c {
            '"' | '\\' => text.extend(['\\', c]),
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            '\t' => text.push_str("\\t"),
            '\u{8}' => text.push_str("\\b"),
            '\u{c}' => text.push_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\x1f' => {
                push(&mut text, format_args!("\\u{:04x}", u32::from(c)))
            }
            _ => text.push(c),
        }
    }
    text.push('"');
    text
}
