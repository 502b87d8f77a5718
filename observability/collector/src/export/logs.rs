//! Pushes container logs to Loki. Every server queues the compressed pages that it pulls from nodes: the leader until
//! they are sent, the others until the leader is well past them.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::join_all;
use pintle_base::clock;
use pintle_metrics::series::Millis;

use super::{Export, Progress, Sink, send};
use crate::link::Payload;
use crate::protocol::Call;
use crate::pull::{UnknownPods, answer, round};
use crate::storage::{FailureLog, now_millis};
use crate::{Context, limits};

#[derive(Default)]
pub(crate) struct Backlog {
    pages: VecDeque<Pulled>,
    bytes: usize,
}

#[derive(Clone)]
struct Pulled {
    node: String,
    page: Bytes,
    at: Millis,
}

impl Backlog {
    fn pop_while(&mut self, is_over: impl Fn(&Self, &Pulled) -> bool) -> usize {
        let before = self.pages.len();
        while self.pages.front().is_some_and(|first| is_over(self, first)) {
            self.bytes -= self.pages.pop_front().map_or(0, |pulled| pulled.page.len());
        }
        before - self.pages.len()
    }
}

impl Export {
    pub fn queue(&self, node: &str, page: &[u8]) {
        let mut backlog = self.backlog.lock();
        backlog.bytes += page.len();
        // A copy, because the response may hold a larger buffer of its connection.
        backlog.pages.push_back(Pulled { node: node.to_owned(), page: Bytes::copy_from_slice(page), at: now_millis() });
        if backlog.pop_while(|backlog, _| backlog.bytes > limits::EXPORT_BACKLOG_BYTES) > 0 {
            self.lose(Sink::Logs);
        }
    }
}

pub(crate) async fn run(context: Context) {
    let (export, cluster) = (&context.0.export, &context.1);
    loop {
        if !cluster.gate.current().leading {
            // The leader may have pulled a line up to one pause later than this server.
            let margin = (limits::PULL_QUIET + limits::REQUEST_TIMEOUT + 2 * round(cluster)).as_millis() as Millis;
            let sent = export.progress().logs - margin;
            export.backlog.lock().pop_while(|_, pulled| pulled.at < sent);
            export.note(Sink::Logs, None);
        } else if send_oldest(&context).await {
            continue;
        }
        clock::sleep(limits::PULL_BUSY).await;
    }
}

/// Returns whether there may be more to send at once.
async fn send_oldest(context: &Context) -> bool {
    let (export, now) = (&context.0.export, now_millis());
    let oldest: Vec<Pulled> = export.backlog.lock().pages.iter().take(limits::EXPORT_PAGES).cloned().collect();
    if join_all(oldest.iter().map(|pulled| send_page(context, pulled))).await.contains(&false) {
        return false;
    }
    let mut backlog = export.backlog.lock();
    // An overflow may have removed some of them meanwhile.
    backlog.pop_while(|_, first| oldest.iter().any(|sent| sent.page.as_ptr() == first.page.as_ptr()));
    export.advance(Progress { metrics: 0, logs: backlog.pages.front().map_or(now, |next| next.at) });
    !oldest.is_empty()
}

async fn send_page(context: &Context, pulled: &Pulled) -> bool {
    let (records, cluster) = context;
    let call = Call::LokiPush { node: pulled.node.clone(), labels: cluster.server.features().export_labels };
    let answers = |callback| answer(context, &pulled.node, UnknownPods::Mark, callback);
    match records.link.call(call, Payload::One(&pulled.page), &answers).await {
        Ok(response) => send(context, Sink::Logs, response.body, || true).await,
        Err(status) if status.code == 503 => false,
        // The page would fail each time, and block all later ones.
        Err(status) => FailureLog::default().record::<()>("the export of logs", Err(status)).is_none(),
    }
}
