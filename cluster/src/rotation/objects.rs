//! Rewrites the stored objects that depend on an old key.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use pintle_api::status::Status;
use pintle_api::tokens::legacy::{SECRET_TYPE, TOKEN};
use pintle_apiserver::UserInfo;
use pintle_base::clock;
use pintle_common::admin_api::{RotationState, RotationStep};
use pintle_common::admin_client::segment;
use pintle_proto::etcdserverpb::{PutRequest, RangeRequest};
use pintle_proto::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::keys;
use super::old_keys::{self, PAGE_KEYS};
use crate::coordinator::Coordinator;
use crate::errors::{conflict, internal, no_quorum};
use crate::shared;

const OBJECTS: Bytes = Bytes::from_static(b"/registry/");
const OBJECTS_END: Bytes = Bytes::from_static(b"/registry0");
const PARALLEL_WRITES: usize = 16;
/// The work of one request, between two reports of progress.
const SLICE: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Re-encrypts objects from `cursor`, a key in hex. The response's cursor is empty at the end.
    pub(super) async fn reencrypt(&self, cursor: &str, drops_old: bool) -> Result<RotationState, Status> {
        let cursor = hex::decode(cursor).map_err(|_| Status::bad_request("the cursor is not hexadecimal"))?;
        let (store, began) = (&self.parts.store, clock::now());
        let (mut state, mut next) =
            (RotationState::new(RotationStep::Objects, 0), Some(Bytes::from(cursor).max(OBJECTS)));
        while let Some(key) = next.take_if(|_| began.elapsed() < SLICE) {
            let request = RangeRequest { key, range_end: OBJECTS_END, limit: PAGE_KEYS, ..RangeRequest::default() };
            let page = store.page(request).await.map_err(no_quorum)?;
            next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat().into());
            let rewrites =
                stream::iter(page.kvs).map(|pair| self.rewrite(pair, drops_old)).buffer_unordered(PARALLEL_WRITES);
            state.notes.extend(rewrites.try_collect::<Vec<_>>().await?.into_iter().flatten());
        }
        let count = async |range_end: Bytes| {
            let request = RangeRequest { key: OBJECTS, range_end, count_only: true, ..RangeRequest::default() };
            store.range(request).await.map(|found| usize::try_from(found.count).unwrap_or(0)).map_err(no_quorum)
        };
        state.total = count(OBJECTS_END).await?;
        state.done = match next.clone() {
            Some(next) => count(next).await?,
            None => state.total,
        };
        state.cursor = next.map(hex::encode).unwrap_or_default();
        Ok(state)
    }

    /// Re-encrypts one value, and returns a note if it cannot be decrypted. A concurrent write uses the new key anyway.
    async fn rewrite(&self, pair: KeyValue, drops_old: bool) -> Result<Option<String>, Status> {
        match self.parts.encryption.reencrypt(&pair.key, &pair.value).await {
            Ok(Some(value)) => {
                let put = PutRequest { key: pair.key, value, ignore_lease: true, ..PutRequest::default() };
                shared::put_if_unchanged(&self.parts.store, put, pair.mod_revision).await.map_err(no_quorum)?;
                Ok(None)
            }
            Ok(None) => Ok(None),
            Err(_) => {
                if drops_old
                    && let Err(error) = old_keys::check(&pair, &self.parts.identity.authority().keyring.encryption)
                {
                    return Err(conflict(format!("{error}, or keep the old keys with `pintle rotate encryption-key`")));
                }
                Ok(Some(format!("{} cannot be decrypted, and is left as it is", String::from_utf8_lossy(&pair.key))))
            }
        }
    }

    /// Empties the token Secrets of retired keys; the token controller fills them again.
    pub(super) async fn replace_secret_tokens(&self) -> Result<RotationState, Status> {
        let keys = keys::token_keys(&self.parts.identity.authority()).map_err(internal)?;
        let stale = |secret: &Value| {
            let token = String::from_utf8(BASE64_STANDARD.decode(secret["data"][TOKEN].as_str()?).ok()?).ok()?;
            keys.verify::<Value>(&token).is_err().then(|| secret["metadata"].clone())
        };
        let selector = format!("fieldSelector={}", segment(&format!("type={SECRET_TYPE}")));
        let secrets = self.list("/api/v1/secrets", &selector, stale).await?;
        let (mut state, began) = (RotationState::new(RotationStep::TokenSecrets, secrets.len()), clock::now());
        for metadata in &secrets {
            let Some(metadata) = metadata else {
                state.done += 1;
                continue;
            };
            let [namespace, name] = ["namespace", "name"].map(|field| metadata[field].as_str().unwrap_or_default());
            if began.elapsed() >= SLICE {
                state.waiting.push(format!("Secret {namespace}/{name}"));
                continue;
            }
            let path = format!("/api/v1/namespaces/{namespace}/secrets/{}", segment(name));
            let patch = json!({"metadata": {"resourceVersion": metadata["resourceVersion"]}, "data": {TOKEN: null}});
            match self.call(&UserInfo::internal(), Method::PATCH, &path, &patch).await {
                Ok(_) => state
                    .notes
                    .push(format!("Secret {namespace}/{name} gets a new token; copies of the old one are refused")),
                Err(status) if matches!(status.code, 404 | 409) => {
                    state.waiting.push(format!("Secret {namespace}/{name}"))
                }
                Err(status) if status.code < 500 && status.code != 429 => {
                    state
                        .notes
                        .push(format!("Secret {namespace}/{name} keeps a token that is refused: {}", status.message));
                }
                Err(status) => return Err(status),
            }
            state.done += 1;
        }
        Ok(state)
    }
}
