//! Lists and watches a collection through any server, and passes on each change in revision order.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use http::Method;
use pintle_base::clock;
use serde_json::Value;

use super::wire::{Server, WHOLE, WatchEnd, revision};
use crate::history::Outcome;

const RETRY: Duration = Duration::from_millis(200);

/// The new state of an object, or its last one.
#[derive(Clone, Copy)]
pub struct WatchEvent<'a> {
    pub object: &'a Value,
    pub revision: i64,
    pub is_gone: bool,
}

struct Informer<F> {
    path: String,
    handler: F,
    /// The last state of each object, by name.
    known: HashMap<String, Value>,
    /// The revision of the next list, if not the latest. The oldest available one skips no change after a restore.
    list_at: Option<i64>,
}

/// Runs until it is dropped.
pub async fn run(servers: Vec<Server>, path: String, handler: impl FnMut(WatchEvent<'_>) + Send) {
    let mut informer = Informer { path: path.clone(), handler, known: HashMap::new(), list_at: None };
    let mut after = 0;
    for server in servers.iter().cycle() {
        if after == 0 {
            after = informer.list(server).await.unwrap_or(0);
        }
        if after > 0 {
            let from = after;
            let show = |kind: &str, object: &Value| {
                after = revision(object);
                if kind != "BOOKMARK" {
                    informer.take(object, kind == "DELETED");
                }
            };
            let end = server.events(&path, from, show).await.unwrap_or(WatchEnd::Closed);
            if let WatchEnd::Expired { oldest } = end {
                informer.list_at = oldest.filter(|oldest| *oldest > after);
                after = 0;
            }
        }
        clock::sleep(RETRY).await;
    }
}

impl<F: FnMut(WatchEvent<'_>)> Informer<F> {
    async fn list(&mut self, server: &Server) -> Option<i64> {
        let path = match self.list_at {
            Some(at) => format!("{}?resourceVersion={at}&resourceVersionMatch=Exact", self.path),
            None => self.path.clone(),
        };
        let response = server.call(Method::GET, &path, WHOLE, &Value::Null).await;
        if matches!(&response, Err(Outcome::Refused(why)) if why.starts_with("410")) {
            self.list_at = None;
        }

        let list = response.ok()?;
        let items = list["items"].as_array()?;
        let listed: HashSet<Option<&str>> = items.iter().map(|item| item["metadata"]["uid"].as_str()).collect();
        for (_, object) in self.known.extract_if(|_, object| !listed.contains(&object["metadata"]["uid"].as_str())) {
            // The revision of the deletion is unknown, but later than the last one seen.
            (self.handler)(WatchEvent { object: &object, revision: revision(&object) + 1, is_gone: true });
        }
        items.iter().for_each(|object| self.take(object, false));
        Some(revision(&list))
    }

    fn take(&mut self, object: &Value, is_gone: bool) {
        let Some(name) = name(object) else { return };
        (self.handler)(WatchEvent { object, revision: revision(object), is_gone });
        match is_gone {
            true => self.known.remove(name),
            false => self.known.insert(name.to_owned(), object.clone()),
        };
    }
}

pub fn name(object: &Value) -> Option<&str> {
    object["metadata"]["name"].as_str()
}
