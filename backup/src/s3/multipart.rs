//! Uploads a large file in parts.
//!
//! Invariant: an upload that fails or is dropped is aborted, because its parts would take up space forever.

use std::io::{self, ErrorKind};

use bytes::Bytes;
use ring::digest::Context;
use tokio::fs::File;
use tokio::io::AsyncReadExt;

use super::client::{Client, Operation};
use super::failure::element;
use super::limits;

/// Uploads the `size` bytes of `file`, and adds them to `sum`. The caller must check that the file has arrived.
pub(super) async fn upload(
    client: &Client,
    key: &str,
    file: &mut File,
    size: u64,
    sum: &mut Context,
) -> io::Result<()> {
    let part_bytes =
        part_bytes(size).ok_or_else(|| io::Error::new(ErrorKind::FileTooLarge, "the file is too large"))?;

    let created = client.call(Operation::CreateUpload { key }, Bytes::new()).await?;
    let id = element(&created.document, "UploadId").filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| io::Error::other("the server began no multipart upload; check the endpoint"))?;
    let mut unfinished = Unfinished(Some(Upload { client: client.clone(), key: key.to_owned(), id: id.to_owned() }));

    let outcome = async {
        let mut parts = String::new();
        for number in 1..=size.div_ceil(part_bytes) as u16 {
            let part = read_part(file, part_bytes, sum).await?;
            let reply = client.call(Operation::UploadPart { key, upload: id, number }, part).await?;
            let etag = reply.etag.ok_or_else(|| io::Error::other("the response to a part has no ETag"))?;
            let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
            parts += &format!("<Part><ETag>{etag}</ETag><PartNumber>{number}</PartNumber></Part>");
        }
        complete(client, key, id, &parts).await
    };
    let outcome = outcome.await;

    if let Some(upload) = unfinished.0.take()
        && outcome.is_err()
    {
        upload.abort().await;
    }
    outcome
}

async fn complete(client: &Client, key: &str, upload: &str, parts: &str) -> io::Result<()> {
    let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    match client.call(Operation::CompleteUpload { key, upload }, body.into()).await {
        Ok(reply) if reply.document.contains("CompleteMultipartUploadResult") => Ok(()),
        Ok(_) => Err(io::Error::other("the server did not confirm the multipart upload; check it and any proxy")),
        // An attempt whose response was lost may have completed it.
        Err(failure) if failure.code == "NoSuchUpload" => Ok(()),
        Err(failure) => Err(failure.into()),
    }
}

pub(super) async fn read_part(file: &mut File, bytes: u64, sum: &mut Context) -> io::Result<Bytes> {
    let mut part = Vec::new();
    file.take(bytes).read_to_end(&mut part).await?;
    sum.update(&part);
    Ok(part.into())
}

/// The size of the parts of a file; `None` if it is too large.
fn part_bytes(size: u64) -> Option<u64> {
    let bytes = size.div_ceil(limits::PARTS).max(limits::PART_BYTES);
    (bytes <= limits::LARGEST_PART_BYTES).then_some(bytes)
}

struct Upload {
    client: Client,
    key: String,
    id: String,
}

impl Upload {
    async fn abort(self) {
        let aborted = self.client.call(Operation::AbortUpload { key: &self.key, upload: &self.id }, Bytes::new()).await;
        if let Err(failure) = aborted
            && failure.code != "NoSuchUpload"
        {
            tracing::warn!(error = failure.text, key = self.key, "an incomplete multipart upload stays in the bucket");
        }
    }
}

/// Aborts the upload in the background if its future is dropped.
struct Unfinished(Option<Upload>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(upload) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(upload.abort());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_grow_so_that_there_are_at_most_ten_thousand() {
        for size in [9 << 20, 80_000 << 20, (80_000 << 20) + 1, 1 << 40] {
            let bytes = part_bytes(size).expect("not too large");
            assert!(bytes >= 5 << 20 && size.div_ceil(bytes) <= 10_000, "{size}");
        }
        assert_eq!(part_bytes(u64::MAX), None);
    }
}
