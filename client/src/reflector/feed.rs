//! Feeds a reflector from the server: kube's watcher, told when to start over.
//!
//! kube's watcher resumes at its last resource version by itself. It is started anew only when that version is compacted
//! (410) or one of a store that is no more, and with paged lists when the server does not know streamed ones.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::StreamExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Api;
use kube::api::ListParams;
use kube::runtime::watcher;
use pintle_api::meta::CHANGED_HEADER;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;

use super::{Reflected, SharedReflector};
use crate::object::resource_version;
use crate::{Key, limits};

/// Which objects of a kind are reflected; everything by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selection {
    pub labels: Option<String>,
    pub fields: Option<String>,
}

impl Selection {
    pub fn all() -> Self {
        Self::default()
    }

    /// Objects that match a field selector, such as `spec.nodeName=worker-1`.
    pub fn fields(selector: impl Into<String>) -> Self {
        Self { fields: Some(selector.into()), ..Self::default() }
    }

    /// One page of a consistent list.
    fn page(&self, limit: u32) -> ListParams {
        ListParams {
            label_selector: self.labels.clone(),
            field_selector: self.fields.clone(),
            limit: Some(limit),
            ..ListParams::default()
        }
    }

    fn config(&self, streaming: bool) -> watcher::Config {
        let mut config = watcher::Config::default().page_size(limits::LIST_PAGE);
        config.label_selector.clone_from(&self.labels);
        config.field_selector.clone_from(&self.fields);
        if streaming { config.streaming_lists() } else { config }
    }
}

/// What to do about an error of the watcher.
#[derive(Debug, PartialEq, Eq)]
enum Remedy {
    /// The watcher resumes by itself.
    Wait,
    StartOver,
    /// The server does not stream lists.
    UsePages,
    /// The server has not reached this version: it is behind, or the store was restored from a backup and has gone back. A watch that
    /// went on from there would miss all that is written until the store gets there again.
    Compare(u64),
}

/// `trim` takes from objects what nobody will look at.
pub(super) async fn run<K: Reflected>(
    client: kube::Client,
    selection: Selection,
    reflector: SharedReflector<K>,
    trim: fn(&mut K),
) {
    let api: Api<K> = Api::all(client);
    let mut streaming = true;
    let mut backoff = Backoff::new(limits::RELIST_FIRST, limits::RELIST_MAX);
    loop {
        let remedy = follow(&api, &selection, streaming, (&reflector, trim), &mut backoff).await;
        if remedy == Remedy::UsePages {
            streaming = false;
        }
        tracing::info!(kind = %K::kind(&()), streaming, "listing anew");
        clock::sleep(backoff.next_delay()).await;
    }
}

/// Follows one watcher until it has to be replaced.
async fn follow<K: Reflected>(
    api: &Api<K>,
    selection: &Selection,
    streaming: bool,
    (reflector, trim): (&SharedReflector<K>, fn(&mut K)),
    backoff: &mut Backoff,
) -> Remedy {
    let mut events = pin!(watcher::watcher(api.clone(), selection.config(streaming)));
    let mut listed = Vec::new();
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => {
                backoff.reset();
                feed(reflector, &mut listed, event.modify(trim));
            }
            Err(error) => match remedy(&error) {
                Remedy::Wait => {
                    tracing::debug!(kind = %K::kind(&()), error = %Chain(&error), "watch interrupted");
                    clock::sleep(backoff.next_delay()).await;
                }
                Remedy::Compare(seen) => match api.list_metadata(&selection.page(1)).await {
                    Ok(list) if version_of(&list.metadata).is_some_and(|now| now < seen) => {
                        tracing::warn!(kind = %K::kind(&()), seen, "the store has gone back, as after a restore");
                        refilled(api, selection, reflector).await;
                        reflector.renumber();
                        return Remedy::StartOver;
                    }
                    _ => clock::sleep(backoff.next_delay()).await,
                },
                remedy => return remedy,
            },
        }
    }
    Remedy::StartOver
}

/// Waits until the restored store holds all that was known, or long enough. Servers begin empty when a backup is copied into them: who
/// believed them then would end every pod.
async fn refilled<K: Reflected>(api: &Api<K>, selection: &Selection, reflector: &SharedReflector<K>) {
    let deadline = clock::now() + limits::REFILL;
    while clock::now() < deadline {
        let listed = list_versions(api, selection).await;
        if listed.is_ok_and(|(listed, _)| reflector.keys().iter().all(|key| listed.contains_key(key))) {
            return;
        }
        clock::sleep(limits::RELIST_MAX).await;
    }
}

fn feed<K: Reflected>(reflector: &SharedReflector<K>, listed: &mut Vec<K>, event: watcher::Event<K>) {
    match event {
        watcher::Event::Init => {
            // Costs the server work in proportion to the kind; must not happen when a watch merely moves to another server.
            tracing::info!(kind = %K::kind(&()), "listing");
            listed.clear();
        }
        watcher::Event::InitApply(object) => listed.push(object),
        watcher::Event::InitDone => reflector.replace(std::mem::take(listed)),
        watcher::Event::Apply(object) => reflector.apply(object),
        watcher::Event::Delete(object) => reflector.remove(object),
    }
}

fn remedy(error: &watcher::Error) -> Remedy {
    match error {
        watcher::Error::WatchStartFailed(kube::Error::Api(status)) => match status.code {
            410 => Remedy::StartOver,
            400 | 422 => Remedy::UsePages,
            _ => not_reached(&status.message).map_or(Remedy::Wait, Remedy::Compare),
        },
        watcher::Error::WatchStartFailed(_) => Remedy::Wait,
        // kube starts over by itself after a 410 inside the stream.
        watcher::Error::NoResourceVersion
        | watcher::Error::WatchError(_)
        | watcher::Error::InitialListFailed(_)
        | watcher::Error::WatchFailed(_) => Remedy::Wait,
    }
}

/// The version that was asked for, if a server says that it has not reached it. Only the text has it.
fn not_reached(message: &str) -> Option<u64> {
    message.split_once("Too large resource version: ")?.1.split(',').next()?.parse().ok()
}

fn version_of(list: &ListMeta) -> Option<u64> {
    list.resource_version.as_deref()?.parse().ok()
}

/// Resolves once `reflector` knows at least what a consistent list, begun now, shows.
///
/// A new leader calls this before it decides anything: its cache may be behind the last writes of its predecessor. Listing a large kind takes
/// seconds, so having seen its last change is enough. A cache that was listed after that change may never see it, and goes by the list.
pub(super) async fn catch_up<K: Reflected>(
    client: kube::Client,
    selection: &Selection,
    reflector: &SharedReflector<K>,
) {
    let is_large = *selection == Selection::all() && reflector.len() > limits::LIST_PAGE as usize;
    let changed = if is_large { changed_at::<K>(&client).await } else { None };
    let Some(changed) = changed else { return cover_list(client, selection, reflector).await };
    tokio::select! {
        biased;
        () = reflector.reach(changed) => (),
        () = cover_list(client, selection, reflector) => (),
    }
}

/// A revision since which a consistent list shows no change of the kind, if the server tells it.
async fn changed_at<K: Reflected>(client: &kube::Client) -> Option<u64> {
    let request = kube::core::Request::new(K::url_path(&(), None)).list_metadata(&Selection::all().page(1)).ok()?;
    let response = client.send(request.map(Into::into)).await.ok()?;
    response.headers().get(CHANGED_HEADER)?.to_str().ok()?.parse().ok()
}

async fn cover_list<K: Reflected>(client: kube::Client, selection: &Selection, reflector: &SharedReflector<K>) {
    let api: Api<K> = Api::all(client);
    let mut backoff = Backoff::new(limits::RELIST_FIRST, limits::RELIST_MAX);
    let (listed, version) = loop {
        match list_versions(&api, selection).await {
            Ok(list) => break list,
            Err(error) => {
                tracing::warn!(kind = %K::kind(&()), error = %Chain(&error), "consistent list failed, will retry");
                clock::sleep(backoff.next_delay()).await;
            }
        }
    };
    let mut changes = reflector.changes();
    while !reflector.covers(&listed, version) {
        changes.changed().await;
    }
}

async fn list_versions<K: Reflected>(
    api: &Api<K>,
    selection: &Selection,
) -> Result<(BTreeMap<Key, u64>, u64), kube::Error> {
    let mut params = selection.page(limits::LIST_PAGE);
    let (mut versions, mut at) = (BTreeMap::new(), 0);
    loop {
        let page = api.list_metadata(&params).await?;
        if at == 0 {
            at = version_of(&page.metadata).unwrap_or(0);
        }
        versions.extend(page.items.iter().map(|item| (Key::of(&item.metadata), resource_version(&item.metadata))));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok((versions, at));
        }
    }
}

#[cfg(test)]
mod tests;
