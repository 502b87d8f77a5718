//! `watch`: prints events, or runs a command for each, across lost connections and members.
//!
//! Invariant: after a reconnect it resumes after the last revision that it has shown, so no event is repeated or
//! skipped.

use std::ffi::OsString;
use std::io::BufRead;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use pintle_proto::etcdserverpb::watch_client::WatchClient;
use pintle_proto::etcdserverpb::watch_request::RequestUnion;
use pintle_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::{broadcast, mpsc};
use tonic::Status;

use super::client::{CallError, Client, format_status, lost};
use super::grammar::{WatchArgs, WatchLine};
use super::print::{self, Output, Printer};
use super::{Context, Done, Failure, bytes, go, parse, txn};

/// The capacity for pending requests on one stream: its creation, and manual progress requests.
const REQUESTS: usize = 16;

const RETRY: Duration = Duration::from_millis(100);

const MANY: &str = "bad number of arguments";

pub async fn run(context: &Context, args: WatchArgs) -> Done {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let (key, end) = (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END"));
    if let (None, Some(end)) = (&key, &end) {
        let end = go::quote(end.as_encoded_bytes());
        return Err(Failure::bad_args(format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}")));
    }
    let range: Vec<OsString> = key.into_iter().chain(end).collect();
    let client = Arc::new(context.client().await?);
    let (progress, _) = broadcast::channel(REQUESTS);
    if args.interactive {
        return interactive(&client, context.printer, &range, &progress).await;
    }
    let last = std::env::args_os().next_back();
    let separated = last.is_some_and(|last| last == "--") || !args.exec.is_empty();
    let watch = Watch::read(args, &range, separated)?;
    watch.run(&client, context.printer, progress.subscribe()).await?;
    Err(Failure::interrupted("watch is canceled by the server"))
}

/// Reads `watch` and `progress` lines until standard input ends.
async fn interactive(
    client: &Arc<Client>,
    printer: Printer,
    range: &[OsString],
    progress: &broadcast::Sender<()>,
) -> Done {
    let (lines, mut read) = mpsc::channel(1);
    std::thread::spawn(move || {
        loop {
            let mut line = Vec::new();
            let length = std::io::stdin().lock().read_until(b'\n', &mut line);
            let whole = length.is_ok() && line.pop() == Some(b'\n');
            if lines.blocking_send(whole.then_some(line)).is_err() || !whole {
                return;
            }
        }
    });
    let (failed, mut failures) = mpsc::channel::<Failure>(1);
    loop {
        let line = tokio::select! {
            Some(failure) = failures.recv() => return Err(failure),
            line = read.recv() => line.flatten(),
        };
        let Some(line) = line else { return Err(Failure::invalid_input("error reading watch request line: EOF")) };
        let shown = String::from_utf8_lossy(&line).into_owned();
        let mut words = txn::words(&line)?;
        match words.first().and_then(|word| word.to_str()) {
            None => eprintln!("Invalid command: {shown} (watch and progress supported)"),
            Some("progress") => drop(progress.send(())), // there may be no watch yet
            Some("watch") if words.len() < 2 && range.is_empty() => {
                eprintln!("Invalid command {shown} (command type or key is not provided)");
            }
            Some("watch") => {
                let separated = words.iter().any(|word| word == "--");
                let args: WatchLine = parse::parsed(words.split_off(1))
                    .map_err(|error| parse::refused(&error, "watch").unwrap_or_else(|| Failure::bad_args(MANY)))
                    .map_err(|failure| Failure { code: 128, ..failure })?;
                match Watch::read(args.watch, range, separated) {
                    Ok(watch) => {
                        let (client, progress, failed) = (Arc::clone(client), progress.subscribe(), failed.clone());
                        tokio::spawn(async move {
                            if let Err(failure) = watch.run(&client, printer, progress).await {
                                drop(failed.send(failure).await); // another one failed first
                            }
                        });
                    }
                    Err(failure) if failure.text.starts_with(MANY) => return Err(failure),
                    Err(failure) => eprintln!("Invalid command {shown} ({})", failure.text),
                }
            }
            Some(_) => eprintln!("Invalid command {shown} (only support watch)"),
        }
    }
}

struct Watch {
    create: WatchCreateRequest,
    exec: Vec<OsString>,
}

impl Watch {
    /// Builds a watch from its arguments. `range` comes from environment variables, and rules out key arguments.
    /// `separated` is whether the command line had `--`.
    fn read(args: WatchArgs, range: &[OsString], separated: bool) -> Result<Self, Failure> {
        if separated && args.exec.is_empty() {
            return Err(Failure::bad_args(format!("{MANY} (found separator --, but no commands)")));
        }
        if !range.is_empty() && !args.words.is_empty() {
            return Err(Failure::bad_args(format!("{MANY} (found conflicting environment key)")));
        }
        let words = if range.is_empty() { &args.words[..] } else { range };
        let Some(key) = words.first().map(bytes) else { return Err(Failure::bad_args(MANY)) };
        let mut end = if words.len() == 2 { bytes(&words[1]) } else { Bytes::new() };
        if args.prefix && words.len() == 2 {
            return Err(Failure::bad_args("`range_end` and `--prefix` are mutually exclusive"));
        }
        if args.prefix {
            end = if key.is_empty() { Bytes::from_static(b"\0") } else { go::prefix_end(&key).into() };
        }
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        let create = WatchCreateRequest {
            key,
            range_end: end,
            start_revision: args.rev,
            progress_notify: args.progress_notify,
            prev_kv: args.prev_kv,
            ..WatchCreateRequest::default()
        };
        Ok(Self { create, exec: args.exec })
    }

    /// Prints events until the server cancels the watch.
    async fn run(self, client: &Client, printer: Printer, mut progress: broadcast::Receiver<()>) -> Done {
        let mut following = ResumingWatch::new(self.create);
        loop {
            let response = tokio::select! {
                response = following.next(client) => response?,
                Ok(()) = progress.recv() => {
                    following.request_progress();
                    continue;
                }
            };
            if show(&response, printer, &self.exec).await? {
                return Ok(());
            }
        }
    }
}

/// A watch that resumes across reconnects.
pub struct ResumingWatch {
    create: WatchCreateRequest,
    live: Option<Live>,
}

struct Live {
    requests: mpsc::Sender<WatchRequest>,
    responses: tonic::Streaming<WatchResponse>,
}

impl ResumingWatch {
    pub fn new(create: WatchCreateRequest) -> Self {
        Self { create, live: None }
    }

    /// Returns the next response with events, progress or a cancellation. Cancel-safe.
    ///
    /// # Errors
    /// The server rejects the watch. An unreachable member is not an error: the watch waits, or moves to another.
    pub async fn next(&mut self, client: &Client) -> Result<WatchResponse, Failure> {
        loop {
            let response = match &mut self.live {
                None => match self.open(client).await? {
                    Ok(live) => {
                        self.live = Some(live);
                        continue;
                    }
                    Err(status) => Err(status),
                },
                Some(live) => {
                    live.responses.next().await.unwrap_or_else(|| Err(Status::unavailable("the stream ended")))
                }
            };
            match response {
                Ok(response) if response.created && !response.canceled => {
                    let revision = response.header.unwrap_or_default().revision;
                    if self.create.start_revision == 0 {
                        self.create.start_revision = revision + 1;
                    }
                }
                Ok(response) => {
                    let last =
                        response.events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision).max();
                    // A progress notification means that all events up to its revision have been sent.
                    let progress = response.events.is_empty() && !response.canceled;
                    let last = last.or(progress.then(|| response.header.unwrap_or_default().revision));
                    let next = last.map_or(0, |last| last + 1);
                    self.create.start_revision = self.create.start_revision.max(next);
                    return Ok(response);
                }
                Err(status) if lost(&status) => {
                    if client.settings.debug {
                        eprintln!("watch is interrupted: {}", format_status(&status));
                    }
                    self.live = None;
                    client.next().await;
                    tokio::time::sleep(RETRY).await;
                }
                Err(status) => return Err(CallError::Refused(status).into()),
            }
        }
    }

    async fn open(&self, client: &Client) -> Result<Result<Live, Status>, Failure> {
        let channel = client.channel(None).await?;
        let identity = client.identity().await.requiring_leader();
        let mut watcher = WatchClient::with_interceptor(channel, identity).max_decoding_message_size(usize::MAX);
        let (requests, sent) = mpsc::channel(REQUESTS);
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.create.clone())) };
        // The new channel has capacity for the first request.
        let _ = requests.try_send(create);
        let sent = futures::stream::unfold(sent, |mut sent| async { sent.recv().await.map(|request| (request, sent)) });
        Ok(watcher.watch(sent).await.map(|responses| Live { requests, responses: responses.into_inner() }))
    }

    fn request_progress(&self) {
        let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
        if let Some(live) = &self.live {
            // A stream that accepts no more requests ends by itself.
            let _ = live.requests.try_send(request);
        }
    }
}

/// Prints one response, and returns whether it was the last.
async fn show(response: &WatchResponse, printer: Printer, exec: &[OsString]) -> Result<bool, Failure> {
    let revision = response.header.unwrap_or_default().revision;
    if response.canceled {
        eprintln!("watch was canceled ({})", why(response));
    } else if response.events.is_empty() {
        print::out(format!("progress notify: {revision}\n"))?;
    }
    printer.print(&Output::Watch(response))?;
    if let [program, args @ ..] = exec {
        for event in &response.events {
            let kv = event.kv.clone().unwrap_or_default();
            let kind = if event.r#type == 0 { "PUT" } else { "DELETE" };
            let mut command = tokio::process::Command::new(program);
            command
                .args(args)
                .stdin(Stdio::null())
                .env("ETCD_WATCH_REVISION", revision.to_string())
                .env("ETCD_WATCH_EVENT_TYPE", go::quote(kind.as_bytes()))
                .env("ETCD_WATCH_KEY", go::quote(&kv.key))
                .env("ETCD_WATCH_VALUE", go::quote(&kv.value));
            execute(command, exec).await?;
        }
    }
    Ok(response.canceled)
}

async fn execute(mut command: tokio::process::Command, exec: &[OsString]) -> Done {
    let why = match command.status().await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string().replace(": ", " "),
        Err(error) => error.to_string(),
    };
    let words: Vec<String> = exec.iter().map(|word| go::quote(word.as_encoded_bytes())).collect();
    eprintln!("command [{}] error ({why})", words.join(" "));
    Err(Failure::silent(1))
}

/// Returns the reason why the server canceled the watch.
fn why(response: &WatchResponse) -> String {
    if response.compact_revision != 0 {
        "etcdserver: mvcc: required revision has been compacted".to_owned()
    } else if response.cancel_reason.is_empty() {
        "etcdserver: mvcc: required revision is a future revision".to_owned()
    } else {
        response.cancel_reason.clone()
    }
}
