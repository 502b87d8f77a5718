//! The `fields` format: one line per field, as `"Name" : value`, with strings quoted.

use std::fmt::Write;

use pintle_proto::etcdserverpb as e;
use pintle_proto::etcdserverpb::response_op::Response;
use pintle_proto::mvccpb::KeyValue;

use super::super::go;
use super::{Output, alarm_type, event_type, permission_type};

/// Formats a result. Returns `None` if etcdctl has no `fields` format for it.
pub fn text(response: &Output<'_>) -> Option<Vec<u8>> {
    let mut text = Fields(String::new());
    match response {
        Output::Get(response) => text.get(response),
        Output::Put(response) => text.put(response),
        Output::Del(response) => text.del(response),
        Output::Txn(response) => text.txn(response),
        Output::Watch(response) => {
            text.header(&response.header);
            for event in &response.events {
                text.plain("Type", event_type(event));
                event.prev_kv.iter().for_each(|kv| text.pair("Prev", kv));
                text.pair("", &event.kv.clone().unwrap_or_default());
            }
        }
        Output::Grant(response) => text.lease(&response.header, response.id, response.ttl),
        Output::KeepAlive(response) => text.lease(&response.header, response.id, response.ttl),
        Output::TimeToLive(response, _) => {
            text.lease(&response.header, response.id, response.ttl);
            text.plain("GrantedTTL", response.granted_ttl);
            response.keys.iter().for_each(|key| text.quoted("Key", key));
        }
        Output::Leases(response) => {
            text.header(&response.header);
            response.leases.iter().for_each(|lease| text.plain("ID", lease.id));
        }
        Output::MemberList(response) => text.members(response),
        Output::Health(list) => {
            for one in *list {
                text.quoted("Endpoint", one.endpoint.as_bytes());
                text.plain("Health", one.health);
                text.plain("Took", &one.took);
                text.plain("Error", &one.error);
                text.end();
            }
        }
        Output::Status(list) => list.iter().for_each(|(endpoint, status)| text.status(endpoint, status)),
        Output::HashKv(list) => {
            for (endpoint, hash) in *list {
                text.header(&hash.header);
                text.quoted("Endpoint", endpoint.as_bytes());
                text.plain("Hash", hash.hash);
                text.end();
            }
        }
        Output::Alarm(response) => {
            text.header(&response.header);
            for alarm in &response.alarms {
                text.plain("MemberID", alarm.member_id);
                text.plain("AlarmType", alarm_type(alarm.alarm));
                text.end();
            }
        }
        Output::File(status) => {
            text.plain("Hash", status.hash);
            text.plain("Revision", status.revision);
            text.plain("Keys", status.keys);
            text.plain("Size", status.bytes);
        }
        Output::Role(_, response) => {
            text.header(&response.header);
            for permission in &response.perm {
                text.plain("PermType", format!(" {}", permission_type(permission.perm_type)));
                text.quoted("Key", &permission.key);
                text.quoted("RangeEnd", &permission.range_end);
            }
        }
        Output::Roles(response) => {
            text.header(&response.header);
            let roles: String = response.roles.iter().map(|role| format!(" {}", go::quote(role.as_bytes()))).collect();
            let _ = writeln!(text.0, "\"Roles\" :{roles}");
        }
        Output::Message { whole, in_fields: true, .. } => text.header(&Some(whole.header)),
        Output::Message { in_fields: false, .. } | Output::Moved(..) => return None,
    }
    Some(text.0.into_bytes())
}

/// The output buffer. Write errors are ignored, because writing to a string cannot fail.
struct Fields(String);

impl Fields {
    fn plain(&mut self, name: &str, value: impl std::fmt::Display) {
        let _ = writeln!(self.0, "\"{name}\" : {value}");
    }

    fn quoted(&mut self, name: &str, value: &[u8]) {
        self.plain(name, go::quote(value));
    }

    fn end(&mut self) {
        self.0.push('\n');
    }

    fn header(&mut self, header: &Option<e::ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.plain("ClusterID", header.cluster_id);
        self.plain("MemberID", header.member_id);
        self.plain("Revision", header.revision);
        self.plain("RaftTerm", header.raft_term);
    }

    fn pair(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &kv.key);
        self.plain(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.plain(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.plain(&format!("{prefix}Version"), kv.version);
        self.quoted(&format!("{prefix}Value"), &kv.value);
        self.plain(&format!("{prefix}Lease"), kv.lease);
    }

    fn get(&mut self, response: &e::RangeResponse) {
        self.header(&response.header);
        response.kvs.iter().for_each(|kv| self.pair("", kv));
        self.plain("More", response.more);
        self.plain("Count", response.count);
    }

    fn put(&mut self, response: &e::PutResponse) {
        self.header(&response.header);
        response.prev_kv.iter().for_each(|kv| self.pair("Prev", kv));
    }

    fn del(&mut self, response: &e::DeleteRangeResponse) {
        self.header(&response.header);
        self.plain("Deleted", response.deleted);
        response.prev_kvs.iter().for_each(|kv| self.pair("Prev", kv));
    }

    fn txn(&mut self, response: &e::TxnResponse) {
        self.header(&response.header);
        self.plain("Succeeded", response.succeeded);
        for op in &response.responses {
            match &op.response {
                Some(Response::ResponseRange(response)) => self.get(response),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => self.del(response),
                Some(Response::ResponseTxn(response)) => self.txn(response),
                None => self.quoted("Unknown", b""),
            }
        }
    }

    fn lease(&mut self, header: &Option<e::ResponseHeader>, id: i64, ttl: i64) {
        self.header(header);
        self.plain("ID", id);
        self.plain("TTL", ttl);
    }

    fn members(&mut self, response: &e::MemberListResponse) {
        self.header(&response.header);
        for member in &response.members {
            self.plain("ID", member.id);
            self.quoted("Name", member.name.as_bytes());
            member.peer_ur_ls.iter().for_each(|url| self.quoted("PeerURL", url.as_bytes()));
            member.client_ur_ls.iter().for_each(|url| self.quoted("ClientURL", url.as_bytes()));
            self.plain("IsLearner", member.is_learner);
            self.end();
        }
    }

    fn status(&mut self, endpoint: &str, status: &e::StatusResponse) {
        self.header(&status.header);
        self.quoted("Version", status.version.as_bytes());
        self.plain("DBSize", status.db_size);
        self.plain("Leader", status.leader);
        self.plain("IsLearner", status.is_learner);
        self.plain("RaftIndex", status.raft_index);
        self.plain("RaftTerm", status.raft_term);
        self.plain("RaftAppliedIndex", status.raft_applied_index);
        self.plain("Errors", format!("[{}]", status.errors.join(" ")));
        self.quoted("Endpoint", endpoint.as_bytes());
        self.end();
    }
}
