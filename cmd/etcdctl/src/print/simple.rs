//! The human-readable format: keys and values as lines, everything else as short sentences.

use pintle_proto::authpb::Permission;
use pintle_proto::etcdserverpb as e;
use pintle_proto::etcdserverpb::response_op::Response;
use pintle_proto::mvccpb::KeyValue;

use super::super::go;
use super::{
    Keys, Output, Printer, alarm_type, allows, event_type, file_rows, hash_rows, hexed, line, member_rows, status_rows,
};

pub fn text(response: &Output<'_>, how: Printer) -> Vec<u8> {
    let mut text = Vec::new();
    match response {
        Output::Get(response) => response.kvs.iter().for_each(|kv| pair(&mut text, kv, how)),
        Output::Put(response) => put(&mut text, response, how),
        Output::Del(response) => del(&mut text, response, how),
        Output::Txn(response) => txn(&mut text, response, how),
        Output::Watch(response) => {
            for event in &response.events {
                line(&mut text, event_type(event).as_bytes());
                event.prev_kv.iter().for_each(|kv| pair(&mut text, kv, how));
                pair(&mut text, &event.kv.clone().unwrap_or_default(), how);
            }
        }
        Output::Grant(response) => {
            let message = format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl);
            line(&mut text, message.as_bytes());
        }
        Output::KeepAlive(response) => {
            let message = format!("lease {:016x} keepalived with TTL({})", response.id, response.ttl);
            line(&mut text, message.as_bytes());
        }
        Output::TimeToLive(response, keys) => time_to_live(&mut text, response, *keys),
        Output::Leases(response) => {
            line(&mut text, format!("found {} leases", response.leases.len()).as_bytes());
            response.leases.iter().for_each(|lease| line(&mut text, format!("{:016x}", lease.id).as_bytes()));
        }
        Output::MemberList(response) => rows(&mut text, &member_rows(response)),
        Output::Health(list) => {
            for one in *list {
                if one.error.is_empty() {
                    let message =
                        format!("{} is healthy: successfully committed proposal: took = {}", one.endpoint, one.took);
                    line(&mut text, message.as_bytes());
                } else {
                    eprintln!("{} is unhealthy: failed to commit proposal: {}", one.endpoint, one.error);
                }
            }
        }
        Output::Status(list) => rows(&mut text, &status_rows(list)),
        Output::HashKv(list) => rows(&mut text, &hash_rows(list)),
        Output::File(status) => rows(&mut text, &file_rows(status)),
        Output::Moved(leader, target) => {
            line(&mut text, format!("Leadership transferred from {leader:x} to {target:x}").as_bytes());
        }
        Output::Alarm(response) => {
            for alarm in &response.alarms {
                // The fields that are set, each followed by a space.
                let member =
                    if alarm.member_id == 0 { String::new() } else { format!("memberID:{} ", alarm.member_id) };
                let kind = if alarm.alarm == 0 { String::new() } else { format!("alarm:{} ", alarm_type(alarm.alarm)) };
                line(&mut text, format!("{member}{kind}").as_bytes());
            }
        }
        Output::Role(name, response) => role(&mut text, name, response),
        Output::Roles(response) => response.roles.iter().for_each(|role| line(&mut text, role.as_bytes())),
        Output::Message { text: message, .. } => line(&mut text, message.as_bytes()),
    }
    text
}

fn rows(text: &mut Vec<u8>, rows: &[Vec<String>]) {
    rows.iter().for_each(|row| line(text, row.join(", ").as_bytes()));
}

fn pair(text: &mut Vec<u8>, kv: &KeyValue, how: Printer) {
    for (bytes, shown) in [(&kv.key, !how.value_only), (&kv.value, true)] {
        if shown && how.hex {
            line(text, &hexed(bytes));
        } else if shown {
            line(text, bytes);
        }
    }
}

fn put(text: &mut Vec<u8>, response: &e::PutResponse, how: Printer) {
    line(text, b"OK");
    response.prev_kv.iter().for_each(|kv| pair(text, kv, how));
}

fn del(text: &mut Vec<u8>, response: &e::DeleteRangeResponse, how: Printer) {
    line(text, response.deleted.to_string().as_bytes());
    response.prev_kvs.iter().for_each(|kv| pair(text, kv, how));
}

fn txn(text: &mut Vec<u8>, response: &e::TxnResponse, how: Printer) {
    line(text, if response.succeeded { b"SUCCESS" } else { b"FAILURE" });
    for op in &response.responses {
        line(text, b"");
        match &op.response {
            Some(Response::ResponseRange(response)) => response.kvs.iter().for_each(|kv| pair(text, kv, how)),
            Some(Response::ResponsePut(response)) => put(text, response, how),
            Some(Response::ResponseDeleteRange(response)) => del(text, response, how),
            Some(Response::ResponseTxn(response)) => txn(text, response, how),
            None => line(text, b"unexpected response"),
        }
    }
}

fn time_to_live(text: &mut Vec<u8>, response: &e::LeaseTimeToLiveResponse, keys: Keys) {
    let id = response.id;
    if response.granted_ttl == 0 && response.ttl == -1 {
        return line(text, format!("lease {id:016x} already expired").as_bytes());
    }
    let (granted, left) = (response.granted_ttl, response.ttl);
    text.extend_from_slice(format!("lease {id:016x} granted with TTL({granted}s), remaining({left}s)").as_bytes());
    if keys == Keys::Requested {
        text.extend_from_slice(b", attached keys([");
        text.extend_from_slice(&response.keys.join(&b" "[..]));
        text.extend_from_slice(b"])");
    }
    line(text, b"");
}

fn role(text: &mut Vec<u8>, name: &str, response: &e::AuthRoleGetResponse) {
    line(text, format!("Role {name}").as_bytes());
    for (heading, wanted) in
        [("KV Read:", (|p| allows(p).0) as fn(&Permission) -> bool), ("KV Write:", |p| allows(p).1)]
    {
        line(text, heading.as_bytes());
        response.perm.iter().filter(|permission| wanted(permission)).for_each(|permission| range(text, permission));
    }
}

fn range(text: &mut Vec<u8>, permission: &Permission) {
    let (key, end) = (&permission.key, &permission.range_end);
    match &end[..] {
        [] => return line(text, &[b"\t", &key[..]].concat()),
        [0] => text.extend_from_slice(&[b"\t[", &key[..], b", <open ended>"].concat()),
        _ => text.extend_from_slice(&[b"\t[", &key[..], b", ", end, b")"].concat()),
    }
    if !key.is_empty() && go::prefix_end(key) == end[..] {
        text.extend_from_slice(&[b" (prefix ", &key[..], b")"].concat());
    }
    line(text, b"");
}
