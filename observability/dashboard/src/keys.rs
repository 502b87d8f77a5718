//! A read-only browser for the store: keys as folders, and the versions of one key.
//!
//! Keys are arbitrary bytes, so they are sent as base64url beside their readable form. Apart from counting each
//! folder's keys, the work grows only with the entries shown.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use pintle_api::status::Status;
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use crate::{Servers, limits};

pub fn decoded(text: &str) -> Result<Vec<u8>, Status> {
    BASE64.decode(text).map_err(|_| Status::bad_request("a key is written in base64url"))
}

/// The first key after all that begin with `prefix`; etcd's "no end" if there is none.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

async fn read(servers: &dyn Servers, request: RangeRequest) -> Result<RangeResponse, Status> {
    // Read this server's own replica, so that a cluster without a leader can be inspected too.
    servers.range(RangeRequest { serializable: true, ..request }).await.map_err(Status::internal)
}

/// The keys and folders right below `prefix`, beginning at `from`.
pub async fn below(servers: &dyn Servers, prefix: &[u8], from: Vec<u8>) -> Result<Value, Status> {
    let mut from = Some(from.max(prefix.to_vec()).max(vec![0]));
    let mut entries = Vec::new();
    while let Some(start) = from.take_if(|_| entries.len() < limits::KEYS) {
        let limit = i64::try_from(limits::KEYS - entries.len()).unwrap_or(1);
        let request = RangeRequest {
            key: start.into(),
            range_end: end_of(prefix).into(),
            limit,
            keys_only: true,
            ..RangeRequest::default()
        };
        let found = read(servers, request).await?;
        for pair in found.kvs.iter().filter(|pair| pair.key.starts_with(prefix)) {
            let slash = pair.key[prefix.len()..].iter().position(|byte| *byte == b'/');
            let key = slash.map_or(&pair.key[..], |slash| &pair.key[..=prefix.len() + slash]);
            let mut entry = json!({"key": BASE64.encode(key), "name": String::from_utf8_lossy(&key[prefix.len()..])});
            if slash.is_none() {
                entry["revision"] = pair.mod_revision.into();
                entries.push(entry);
                from = found.more.then(|| [key, &[0]].concat());
                continue;
            }
            let all = RangeRequest {
                key: key.to_vec().into(),
                range_end: end_of(key).into(),
                count_only: true,
                ..RangeRequest::default()
            };
            entry["count"] = read(servers, all).await?.count.into();
            entries.push(entry);
            from = Some(end_of(key));
            break;
        }
    }
    Ok(json!({"entries": entries, "from": from.map(|key| BASE64.encode(key))}))
}

/// The newest versions of `key`, back to its creation or to the last compaction.
pub async fn history(servers: &dyn Servers, key: Vec<u8>) -> Result<Value, Status> {
    if key.is_empty() {
        return Err(Status::bad_request("no key is named"));
    }
    let (mut versions, mut bytes, mut revision) = (Vec::new(), 0, 0);
    while versions.len() < limits::VERSIONS && bytes < limits::VERSION_BYTES {
        let found = read(servers, RangeRequest { key: key.clone().into(), revision, ..RangeRequest::default() }).await;
        // A compaction may have come in between.
        let found = if versions.is_empty() { found? } else { found.unwrap_or_default() };
        let Some(pair) = found.kvs.first() else { break };
        bytes += pair.value.len();
        let text = std::str::from_utf8(&pair.value).ok();
        versions.push(
            json!({"revision": pair.mod_revision, "version": pair.version, "bytes": pair.value.len(), "text": text}),
        );
        revision = pair.mod_revision - 1;
        if pair.version <= 1 || revision < servers.oldest_revision().max(1) {
            break;
        }
    }
    Ok(json!({"versions": versions}))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures::executor::block_on;
    use futures::future::BoxFuture;
    use pintle_proto::mvccpb::KeyValue;

    use super::*;

    struct Keys(BTreeSet<Vec<u8>>);

    impl Servers for Keys {
        fn members(&self) -> BoxFuture<'_, crate::Members> {
            Box::pin(std::future::pending())
        }

        fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, String>> {
            let within = self
                .0
                .range(request.key.to_vec()..)
                .take_while(|key| request.range_end[..] == [0] || key[..] < request.range_end[..]);
            let mut kvs: Vec<KeyValue> =
                within.map(|key| KeyValue { key: key.clone().into(), ..KeyValue::default() }).collect();
            let count = i64::try_from(kvs.len()).expect("few");
            kvs.truncate(usize::try_from(request.limit).expect("a limit"));
            Box::pin(async move {
                Ok(RangeResponse { kvs, count, more: count > request.limit, ..RangeResponse::default() })
            })
        }

        fn oldest_revision(&self) -> i64 {
            0
        }
    }

    #[test]
    fn page_after_page_shows_every_key_and_folder_once() {
        let many = (0..250)
            .flat_map(|number| [format!("/r/k{number:03}"), format!("/r/k{number:03}/in/deep")])
            .map(String::into_bytes);
        let keys =
            Keys(many.chain([b"/r/".to_vec(), b"/r/\xff\xff".to_vec(), b"/s".to_vec(), b"\xff".to_vec()]).collect());
        let names = |prefix: &[u8]| {
            let (mut names, mut from) = (Vec::new(), Some(Vec::new()));
            while let Some(start) = from {
                let page = block_on(below(&keys, prefix, start)).expect("a page");
                names.extend(
                    page["entries"]
                        .as_array()
                        .expect("entries")
                        .iter()
                        .map(|one| format!("{}{}", one["name"].as_str().expect("a name"), one["count"])),
                );
                from = page["from"].as_str().map(|key| decoded(key).expect("a key"));
            }
            names
        };
        let found = names(b"/r/");
        assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (502, 502));
        assert_eq!(found[..3], ["null", "k000null", "k000/1"]);
        assert_eq!(names(b""), ["/503", "\u{fffd}null"]);
    }
}
