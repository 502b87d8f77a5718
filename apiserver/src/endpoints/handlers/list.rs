//! List responses. A list of 100,000 pods has hundreds of megabytes, and takes seconds to encode in some formats.
//!
//! A long list never blocks a runtime thread. As JSON it is encoded as the client reads it, and never held in full. A
//! client that stops reading holds no permit, and holds the list's objects for at most a minute.

use std::ops::Range;

use bytes::Bytes;
use futures::stream;
use http::StatusCode;
use pintle_api::status::Status;
use pintle_base::clock;
use tokio::sync::{Semaphore, mpsc};

use crate::endpoints::encode::Form;
use crate::limits;
use crate::protocol::compress::InPieces;
use crate::protocol::negotiate;
use crate::protocol::response_body::Buffered;
use crate::registry::Page;
use crate::types::{Body, Response};

static LONG_LISTS: Semaphore = Semaphore::const_new(limits::LONG_LISTS);
static PIECES: Semaphore = Semaphore::const_new(limits::LONG_LISTS);

pub(super) async fn serve(form: Form, page: Page) -> Result<Response, Status> {
    let (media_type, count) = (form.accepted.format.media_type(), page.objects.len());
    let respond = |bytes| negotiate::bytes_response(StatusCode::OK, media_type, bytes);
    let stored_bytes: usize = page.objects.iter().map(|object| object.size()).sum();
    if count < limits::LONG_LIST && stored_bytes < limits::LONG_LIST_BYTES {
        return Ok(respond(form.list(&page)));
    }
    if !form.lists_in_pieces() {
        let turn = LONG_LISTS.acquire().await;
        let written = tokio::task::spawn_blocking(move || (form.list(&page), turn).0).await;
        return written.map(respond).map_err(|error| Status::internal(format!("write the list: {error}")));
    }
    let bytes = form.list_size(&page.objects);
    let (send, written) = mpsc::channel(limits::LIST_PIECES_AHEAD);
    let (ranges, largest) = split(page.objects.iter().map(|object| object.size()));
    let left = ranges.len();
    tokio::spawn(write_pieces(form, page, ranges, send));
    let pieces = stream::try_unfold((written, left), |(mut written, left)| async move {
        let Some(left) = left.checked_sub(1) else { return Ok(None) };
        let piece = written.recv().await.ok_or("the list was not read within the allotted time");
        piece.map(|piece| Some((piece, (written, left))))
    });
    let mut response = respond(Bytes::new()).map(|_| Body::from_stream(Box::pin(pieces)));
    response.extensions_mut().insert(InPieces { bytes });
    // The connection buffers one more chunk. The objects count too, because they stay in memory if they are replaced.
    response.extensions_mut().insert(Buffered(stored_bytes.max(largest * (limits::LIST_PIECES_AHEAD + 1))));
    Ok(response)
}

/// Splits objects of these sizes into chunks. Returns their indices, and the size of the largest chunk.
fn split(sizes: impl ExactSizeIterator<Item = usize>) -> (Vec<Range<usize>>, usize) {
    let (count, mut ranges) = (sizes.len(), Vec::new());
    let (mut first, mut bytes, mut largest) = (0, 0, 0);
    for (end, size) in (1..).zip(sizes) {
        bytes += size;
        if end == count || end - first == limits::LIST_PIECE || bytes >= limits::LIST_PIECE_BYTES {
            ranges.push(first..end);
            (first, bytes, largest) = (end, 0, largest.max(bytes));
        }
    }
    (ranges, largest)
}

/// Runs as its own task. The body of a client that does not read is not polled, so it would miss its deadline and keep
/// its permit.
async fn write_pieces(form: Form, page: Page, ranges: Vec<Range<usize>>, send: mpsc::Sender<Bytes>) {
    for range in ranges {
        let Ok(Ok(slot)) = clock::timeout(limits::REQUEST_DEADLINE, send.reserve()).await else { return };
        // The request has released its APF seat, so this permit is what keeps many lists from occupying all threads.
        let _turn = PIECES.acquire().await;
        tokio::task::yield_now().await;
        slot.send(form.list_piece(&page, range));
    }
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
    use crate::protocol::compress::compress;
    use crate::protocol::negotiate::Accepted;
    use crate::storage::keys;
    use crate::storage::lister::PODS;
    use crate::storage::watch_cache::Object;

    fn long_page() -> Page {
        let kind = PODS.kind().expect("pods");
        let pod = |number: usize| {
            let metadata = json!({"name": format!("p{number}"), "annotations": {"a": "x".repeat(1100)}});
            let tree = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata});
            Arc::new(Object::from_tree(keys::slot(kind).expect("stored"), "n/p", 1, tree).expect("object"))
        };
        Page { revision: 1, objects: (0..=limits::LONG_LIST).map(pod).collect(), ..Page::default() }
    }

    fn form(headers: &HeaderMap, pretty: bool) -> Form {
        let (kind, accepted) =
            (Arc::clone(PODS.kind().expect("pods")), Accepted::of(headers, pretty).expect("accepted"));
        Form { kind, accepted, include: Include::Metadata, now: Default::default() }
    }

    #[test]
    fn metadata_list_has_the_same_content_in_protobuf_and_json() {
        let page = long_page();
        let list = |media_type: &str| {
            let accept = format!("{media_type};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
            form(&HeaderMap::from_iter([(ACCEPT, accept.parse().expect("text"))]), false).list(&page)
        };
        let json: Value = serde_json::from_slice(&list("application/json")).expect("JSON");
        assert!(list("application/vnd.kubernetes.protobuf") == crate::endpoints::encode::protobuf_of(&json));
    }

    #[test]
    fn protobuf_watchers_share_one_encoding() {
        let accept = "application/vnd.kubernetes.protobuf".parse().expect("text");
        let form = form(&HeaderMap::from_iter([(ACCEPT, accept)]), false);
        let object = &long_page().objects[0];

        let mut event = Vec::new();
        form.event("ADDED", object, false, &mut event);
        object.protobuf(|_| panic!("it is encoded again"));

        let encoded = pintle_api::codec::encode_protobuf(&form.kind, &object.managed_tree());
        assert_eq!(event, pintle_api::codec::watch_frame_protobuf("ADDED", &encoded));
    }

    #[test]
    fn chunks_are_bounded_by_count_and_size() {
        assert_eq!(split([100; 130].into_iter()), (vec![0..64, 64..128, 128..130], 6400));
        assert_eq!(split([1, 1 << 20, 1 << 20, 1].into_iter()), (vec![0..2, 2..3, 3..4], (1 << 20) + 1));
    }

    #[tokio::test(start_paused = true)]
    async fn unread_lists_block_no_other_list_and_are_aborted() {
        let page = long_page();
        let ask = async || serve(form(&HeaderMap::new(), false), page.clone()).await.expect("answer");
        let unread = futures::future::join_all((0..=limits::LONG_LISTS).map(|_| ask())).await;
        let read = ask().await;
        let size = read.extensions().get::<InPieces>().expect("in pieces").bytes;
        let whole = read.into_body().collect().await.expect("whole").to_bytes().len();
        assert!(size.abs_diff(whole) < whole / 10, "{size} for {whole}");
        // The other test may hold the permits for a moment, during which this clock runs ahead.
        let let_go = async {
            while Arc::strong_count(&page.objects[0]) > 1 {
                clock::sleep(limits::REQUEST_DEADLINE).await;
            }
        };
        clock::timeout(limits::REQUEST_DEADLINE * 1_000_000, let_go).await.expect("the objects are let go");
        for response in unread {
            assert!(response.into_body().collect().await.is_err());
        }
    }

    #[tokio::test]
    async fn large_list_is_identical_when_chunked_and_compressed() {
        let page = long_page();
        let metadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        for (accept, pretty) in [("application/json", false), (metadata, false), ("application/json", true)] {
            let headers = [(ACCEPT, accept), (ACCEPT_ENCODING, "gzip")];
            let headers: HeaderMap =
                headers.into_iter().map(|(name, text)| (name, text.parse().expect("text"))).collect();
            let form = form(&headers, pretty);
            let whole = form.list(&page);
            let response = compress(&headers, serve(form, page.clone()).await.expect("answer")).await;
            let (packed, mut plain) = (response.into_body().collect().await.expect("body").to_bytes(), Vec::new());
            flate2::read::GzDecoder::new(&*packed).read_to_end(&mut plain).expect("gzip");
            assert!(plain == whole && whole.len() > limits::GZIP_IN_PIECES, "{accept}");
            let list: Value = serde_json::from_slice(&plain).expect("JSON");
            assert_eq!(list["items"][limits::LONG_LIST]["metadata"]["name"], format!("p{}", limits::LONG_LIST));
        }
    }
}
