//! Fetches the stats summary from agents, by the same route as `nodes/NAME/proxy`.
//!
//! Each agent is queried at most once per [`limits::USAGE_AGE`], with the timeout [`limits::USAGE_TIMEOUT`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::{StreamExt, stream};
use http::Method;
use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
use pintle_api::codec::parse_untrusted;
use pintle_base::clock::{self, Instant};
use serde_json::Value;

use crate::context::Ctx;
use crate::limits;
use crate::protocol::request::{self, Query};
use crate::types::{Body, MASTERS, Request, UserInfo};

const PATH: &str = "proxy/stats/summary";
const USER: &str = "system:pintle:usage";

/// The latest summary of each node; `None` if its agent did not respond.
#[derive(Default)]
pub struct Agents {
    known: Mutex<HashMap<String, (Instant, Option<Arc<Value>>)>>,
}

impl Agents {
    /// Returns the summaries of those `nodes` that respond.
    pub(super) async fn fetch(&self, ctx: &Ctx, nodes: BTreeSet<String>) -> BTreeMap<String, Arc<Value>> {
        let fresh = |at: &Instant| at.elapsed() < limits::USAGE_AGE;
        let mut summaries = BTreeMap::new();
        let mut unknown = Vec::new();
        {
            let mut known = self.known.lock();
            known.retain(|_, (at, _)| fresh(at));
            for node in nodes {
                match known.get(&node) {
                    Some((_, summary)) => summaries.extend(summary.clone().map(|summary| (node, summary))),
                    None => unknown.push(node),
                }
            }
        }
        let requests = unknown.into_iter().map(|node| async move {
            let summary = clock::timeout(limits::USAGE_TIMEOUT, get(ctx, &node)).await.ok().flatten();
            (node, summary.map(Arc::new))
        });
        let mut requests = stream::iter(requests).buffer_unordered(limits::USAGE_PARALLEL);
        while let Some((node, summary)) = requests.next().await {
            self.known.lock().insert(node.clone(), (clock::now(), summary.clone()));
            summaries.extend(summary.map(|summary| (node, summary)));
        }
        summaries
    }
}

async fn get(ctx: &Ctx, node: &str) -> Option<Value> {
    let path = format!("/api/v1/nodes/{node}/{PATH}");
    let kinds = ctx.registry.kinds();
    let info = request::resolve(&kinds, &Method::GET, &path, &Query::default()).ok()?;
    let kind = kinds.by_resource("", "v1", "nodes").cloned()?;
    let user = UserInfo { name: USER.into(), groups: vec![MASTERS.into()], ..UserInfo::default() };
    let mut request: Request = http::Request::get(path).body(Body::empty()).ok()?;
    request.extensions_mut().insert(user);
    request.extensions_mut().insert(info);
    let response = ctx.hooks().streams.connect(kind, request).await;
    if !response.status().is_success() {
        tracing::debug!(node, code = response.status().as_u16(), "agent returned no stats summary");
        return None;
    }
    let body = Limited::new(response.into_body(), limits::USAGE_BYTES).collect().await.ok()?;
    parse_untrusted(&body.to_bytes()).ok()
}
