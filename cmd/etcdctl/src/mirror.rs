//! `make-mirror`: replicates the keys of one cluster to another.
//!
//! It copies the keys at one revision, then applies every later change. The changes of one revision arrive as one
//! transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchResponse,
};

use super::client::Client;
use super::grammar::MirrorArgs;
use super::settings::{Settings, TlsFiles, switch, user};
use super::watch::ResumingWatch;
use super::{Context, Done, Failure, exactly, go, print};

/// The page size of the initial copy.
const PAGE: i64 = 1000;

/// The interval at which the key count is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub async fn run(context: &Context, args: MirrorArgs) -> Done {
    let [destination] = exactly(&args.words, "make-mirror takes one destination argument")?;
    if args.no_dest_prefix && !args.dest_prefix.is_empty() {
        let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(Failure::bad_args(text));
    }
    let tls = TlsFiles {
        authorities: args.dest_cacert.clone(),
        certificate: args.dest_cert.clone(),
        key: args.dest_key.clone(),
        insecure_transport: switch("dest-insecure-transport", args.dest_insecure_transport.as_deref(), true)?,
        skip_verify: false,
    };
    let user = user(args.dest_user.as_deref(), args.dest_password.as_deref(), "Destination Password: ")?;
    let settings = Settings { endpoints: vec![destination], tls, user, ..context.settings.clone() };
    let mirror = Mirror {
        from: context.client().await?,
        to: Client::new(settings).await?,
        dest_prefix: if args.no_dest_prefix || !args.dest_prefix.is_empty() {
            args.dest_prefix
        } else {
            args.prefix.clone()
        },
        prefix: args.prefix,
        max_txn_ops: usize::try_from(args.max_txn_ops).unwrap_or(1).max(1),
        done: Arc::default(),
    };
    let count = Arc::clone(&mirror.done);
    tokio::select! {
        failed = mirror.follow(args.rev) => failed,
        reported = report(&count) => reported,
    }
}

async fn report(count: &AtomicI64) -> Done {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        print::out(format!("{}\n", count.load(Ordering::Relaxed)))?;
    }
}

struct Mirror {
    from: Client,
    to: Client,
    prefix: String,
    /// The replacement for `prefix` in the destination.
    dest_prefix: String,
    /// The maximum number of changes in one transaction.
    max_txn_ops: usize,
    done: Arc<AtomicI64>,
}

impl Mirror {
    /// Returns the key range that is mirrored.
    fn range(&self) -> (Bytes, Bytes) {
        if self.prefix.is_empty() {
            return (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
        }
        (self.prefix.clone().into(), go::prefix_end(self.prefix.as_bytes()).into())
    }

    /// Mirrors changes until an error occurs.
    async fn follow(&self, from: i64) -> Done {
        let start = if from > 1 { from } else { self.copy().await? + 1 };
        let (key, range_end) = self.range();
        let create = WatchCreateRequest { key, range_end, start_revision: start, ..WatchCreateRequest::default() };
        let mut following = ResumingWatch::new(create);
        loop {
            let response = following.next(&self.from).await?;
            if response.compact_revision != 0 {
                return Err(Failure::error("etcdserver: mvcc: required revision has been compacted"));
            }
            if response.canceled {
                return Err(Failure::error(format!("watch is canceled by the server: {}", response.cancel_reason)));
            }
            self.apply(response).await?;
        }
    }

    /// Copies the existing keys, and returns the revision at which they were read.
    async fn copy(&self) -> Result<i64, Failure> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: PAGE,
                revision,
                ..RangeRequest::default()
            };
            let page = self.from.send(request).await?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            let last = page.kvs.last().map(|kv| kv.key.clone());
            for kv in page.kvs {
                let request = PutRequest { key: self.renamed(&kv.key), value: kv.value, ..PutRequest::default() };
                self.to.send(request).await?;
                self.done.fetch_add(1, Ordering::Relaxed);
            }
            let Some(last) = last.filter(|_| page.more) else { return Ok(revision) };
            // Continue at the smallest key after the last one.
            key = [&last[..], &[0]].concat().into();
        }
    }

    async fn apply(&self, response: WatchResponse) -> Done {
        let mut changes: Vec<RequestOp> = Vec::new();
        let mut revision = 0;
        for event in response.events {
            let kv = event.kv.unwrap_or_default();
            if kv.mod_revision > revision || changes.len() >= self.max_txn_ops {
                self.commit(std::mem::take(&mut changes)).await?;
            }
            revision = kv.mod_revision;
            let key = self.renamed(&kv.key);
            let request = if event.r#type == 0 {
                Request::RequestPut(PutRequest { key, value: kv.value, ..PutRequest::default() })
            } else {
                Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
            };
            changes.push(RequestOp { request: Some(request) });
        }
        self.commit(changes).await
    }

    async fn commit(&self, changes: Vec<RequestOp>) -> Done {
        if changes.is_empty() {
            return Ok(());
        }
        let count = i64::try_from(changes.len()).unwrap_or_default();
        self.to.send(TxnRequest { success: changes, ..TxnRequest::default() }).await?;
        self.done.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.prefix.as_bytes()).unwrap_or(key);
        [self.dest_prefix.as_bytes(), rest].concat().into()
    }
}
