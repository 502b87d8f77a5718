//! The answer to a list. That of 100,000 pods has hundreds of megabytes, and takes seconds in some forms.
//!
//! Always holds: a long list keeps no thread from other requests; as JSON it is written as the client reads it, and never held whole.

use std::convert::Infallible;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::StatusCode;
use pintle_api::status::Status;
use tokio::sync::Semaphore;

use crate::compress::InPieces;
use crate::encode::Form;
use crate::registry::Page;
use crate::terms::{Body, Response};
use crate::{limits, negotiate};

static LONG_LISTS: Semaphore = Semaphore::const_new(limits::LONG_LISTS);

pub(super) async fn answer(form: Form, page: Page) -> Result<Response, Status> {
    let (media_type, count) = (form.accepted.format.media_type(), page.objects.len());
    let respond = |bytes| negotiate::bytes_response(StatusCode::OK, media_type, bytes);
    if count < limits::LONG_LIST {
        return Ok(respond(form.list(&page)));
    }
    if !form.lists_in_pieces() {
        let turn = LONG_LISTS.acquire().await;
        let written = tokio::task::spawn_blocking(move || (form.list(&page), turn).0).await;
        return written.map(respond).map_err(|error| Status::internal(format!("write the list: {error}")));
    }
    let pieces = stream::iter((0..count).step_by(limits::LIST_PIECE)).then(move |first| async move {
        tokio::task::yield_now().await;
        first..count.min(first + limits::LIST_PIECE)
    });
    let pieces = pieces.map(move |places| Ok::<_, Infallible>(form.list_piece(&page, places)));
    let mut response = respond(Bytes::new()).map(|_| Body::from_stream(pieces));
    response.extensions_mut().insert(InPieces);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::Arc;

    use http::HeaderMap;
    use http::header::{ACCEPT, ACCEPT_ENCODING};
    use http_body_util::BodyExt;
    use pintle_api::table::Include;
    use serde_json::{Value, json};

    use super::*;
    use crate::authz::live::PODS;
    use crate::cache::{Object, layout};
    use crate::compress::compress;
    use crate::negotiate::Accepted;

    #[tokio::test]
    async fn a_long_list_is_the_same_in_pieces_and_packed() {
        let kind = PODS.kind().expect("pods");
        let pod = |number: usize| {
            let metadata = json!({"name": format!("p{number}"), "annotations": {"a": "x".repeat(1100)}});
            let tree = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata});
            Arc::new(Object::from_tree(layout::slot(kind).expect("stored"), "n/p", 1, tree).expect("object"))
        };
        let page = Page { revision: 1, objects: (0..=limits::LONG_LIST).map(pod).collect(), ..Page::default() };
        let metadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        for (accept, pretty) in [("application/json", false), (metadata, false), ("application/json", true)] {
            let asked = [(ACCEPT, accept), (ACCEPT_ENCODING, "gzip")];
            let asked: HeaderMap = asked.into_iter().map(|(name, text)| (name, text.parse().expect("text"))).collect();
            let accepted = Accepted::of(&asked, pretty).expect("accepted");
            let form = Form { kind: Arc::clone(kind), accepted, include: Include::Metadata, now: Default::default() };
            let whole = form.list(&page);
            let response = compress(&asked, answer(form, page.clone()).await.expect("answer")).await;
            let (packed, mut plain) = (response.into_body().collect().await.expect("body").to_bytes(), Vec::new());
            flate2::read::GzDecoder::new(&*packed).read_to_end(&mut plain).expect("gzip");
            assert!(plain == whole && whole.len() > limits::GZIP_IN_PIECES, "{accept}");
            let list: Value = serde_json::from_slice(&plain).expect("JSON");
            assert_eq!(list["items"][limits::LONG_LIST]["metadata"]["name"], format!("p{}", limits::LONG_LIST));
        }
    }
}
