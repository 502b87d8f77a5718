//! Repeats a request whose connection broke, as it does when a server fails over behind a load balancer.
//!
//! Only requests without side effects are repeated: reads and dry runs. Their responses are buffered, so that a break
//! in the middle of the body is covered too. Watches, followed logs and upgraded connections are passed through.

use std::error::Error;
use std::io::ErrorKind;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::request::Parts;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::Connect;
use pintle_base::clock;
use tower::BoxError;

/// Pauses before the repetitions. Together they outlast a leader election.
const PAUSES: [Duration; 3] = [Duration::from_millis(100), Duration::from_millis(400), Duration::from_millis(1500)];
/// The rest of a larger response is streamed, and not repeated.
const BUFFER_BYTES: usize = 32 << 20;

pub type RequestBody = Full<Bytes>;

/// Replaces the errors of the TLS and HTTP libraries, which mean nothing to a user. It has no source on purpose:
/// callers print the root cause.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error("the connection broke before the response was complete, in each of {0} attempts")]
    Repeatedly(usize),
    #[error("the connection broke before the response arrived; the request may have been carried out")]
    Once,
}

pub async fn send<C>(
    client: Client<C, RequestBody>,
    request: Request<kube::client::Body>,
) -> Result<Response<Body>, BoxError>
where
    C: Connect + Clone + Send + Sync + 'static,
{
    let (parts, body) = request.into_parts();
    let body = body.collect_bytes().await?;
    let repeatable = is_repeatable(&parts);
    let buffered = repeatable && !is_stream(&parts);
    let mut pauses = PAUSES.into_iter();
    loop {
        let attempt = async {
            let response = client.request(Request::from_parts(parts.clone(), Full::new(body.clone()))).await?;
            if buffered { buffer(response).await } else { Ok(response.map(Body::new)) }
        };
        match attempt.await {
            Err(error) if is_broken_connection(&*error) => tracing::debug!(?error, "the connection broke"),
            result => return result,
        }
        if !repeatable {
            return Err(Broken::Once.into());
        }
        clock::sleep(pauses.next().ok_or(Broken::Repeatedly(PAUSES.len() + 1))?).await;
    }
}

fn parameters(request: &Parts) -> impl Iterator<Item = &str> {
    request.uri.query().unwrap_or_default().split('&')
}

/// An upgrade is a GET too, but may start a command. What a proxied request does is up to its target.
fn is_repeatable(request: &Parts) -> bool {
    let is_dry_run = parameters(request).any(|parameter| parameter == "dryRun=All");
    let is_proxied = request.uri.path().split('/').skip(5).any(|segment| segment == "proxy");
    (request.method == Method::GET || is_dry_run) && !request.headers.contains_key(header::UPGRADE) && !is_proxied
}

fn is_stream(request: &Parts) -> bool {
    let streams = |parameter: &str| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        matches!(name, "watch" | "follow") && !matches!(value, "false" | "0")
    };
    parameters(request).any(streams) || request.uri.path().contains("/watch/")
}

async fn buffer(response: Response<hyper::body::Incoming>) -> Result<Response<Body>, BoxError> {
    let (parts, body) = response.into_parts();
    let (mut rest, mut start) = (body.into_data_stream(), Vec::new());
    while start.len() < BUFFER_BYTES {
        let Some(chunk) = rest.next().await else { return Ok(Response::from_parts(parts, start.into())) };
        start.extend_from_slice(&chunk?);
    }
    Ok(Response::from_parts(parts, Body::from_stream(stream::iter([Ok(Bytes::from(start))]).chain(rest))))
}

/// Whether an established connection ended early. A refused connection or a bad certificate would only fail again.
fn is_broken_connection(error: &(dyn Error + 'static)) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    std::iter::successors(Some(error), |error| (*error).source()).any(|error| {
        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        let http = error.downcast_ref::<hyper::Error>();
        matches!(kind, Some(UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe))
            || http.is_some_and(|error| error.is_incomplete_message() || error.is_canceled() || error.is_closed())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use pintle_diagnose::Source;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::super::{Access, AccessArgs};
    use super::*;
    use pintle_common::kubeconfig_file;
    use pintle_common::pki::{Authority, Subject};

    const NOTHING: &str = "";
    const HALF: &str = "HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\n{\"a\"";
    const WHOLE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\n{\"a\":1}";

    /// A TLS server that sends one of `responses` on each connection, and drops it without a TLS close_notify.
    /// Also returns the number of requests that it has received.
    async fn server(responses: &'static [&'static str]) -> (Access, Arc<AtomicUsize>) {
        let _ = pintle_wire::tls::crypto_provider().install_default(); // another test may have been first
        let directory = tempfile::tempdir().expect("tempdir");
        let authority = Authority::load_or_create(&directory.path().join("pki"), "test").expect("authority");
        let subject = Subject { common_name: "test", organizations: &[], names: &["127.0.0.1".to_owned()] };
        let leaf = authority.issue(&subject).expect("certificate");
        let tls = TlsAcceptor::from(authority.server_config(&leaf, &["http/1.1"]).expect("TLS"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let url = format!("https://{}", listener.local_addr().expect("address"));
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        tokio::spawn(async move {
            for response in responses {
                let (stream, _) = listener.accept().await.expect("accept");
                let mut stream = BufReader::new(tls.accept(stream).await.expect("handshake"));
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.expect("read") > 0 {}
                if !head.starts_with("GET") {
                    stream.read_exact(&mut [0; 4]).await.expect("the body, which is `null`");
                }
                counter.fetch_add(1, Ordering::SeqCst);
                stream.write_all(response.as_bytes()).await.expect("write");
                stream.flush().await.expect("flush");
            }
        });
        let path = directory.path().join("kubeconfig");
        let entry =
            kubeconfig_file::Access { context: "test", server: &url, authority: &authority.certificate, leaf: &leaf };
        kubeconfig_file::write(&path, &entry.document()).expect("kubeconfig");
        (Access::open(&AccessArgs::file(path)).await.expect("open"), requests)
    }

    #[tokio::test]
    async fn a_read_and_a_dry_run_are_repeated_until_the_response_is_complete() {
        let (access, requests) = server(&[NOTHING, HALF, WHOLE]).await;
        assert_eq!(access.json("/api".into()).await.expect("repeated")["a"], 1);
        assert_eq!(requests.load(Ordering::SeqCst), 3);
        let (access, _) = server(&[HALF, WHOLE]).await;
        let response = access.send(Method::POST, "/api?dryRun=All".into(), &serde_json::Value::Null).await;
        assert_eq!(response.expect("repeated")["a"], 1);
    }

    #[tokio::test]
    async fn a_read_that_always_breaks_ends_with_a_plain_error() {
        let (access, _) = server(&[HALF; 4]).await;
        let message = access.get("/api".into()).await.expect_err("broken").message;
        assert!(message.ends_with("was complete, in each of 4 attempts; see: pintle status"), "{message}");
    }

    #[tokio::test]
    async fn a_write_is_sent_once() {
        let (access, requests) = server(&[NOTHING, WHOLE]).await;
        let refusal = access.send(Method::POST, "/api".into(), &serde_json::Value::Null).await.expect_err("broken");
        assert!(refusal.message.contains("may have been carried out"), "{refusal}");
        assert_eq!(requests.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn streams_are_not_buffered_and_commands_not_repeated() {
        let parts = |request: http::request::Builder| request.body(()).expect("request").into_parts().0;
        for path in ["/api/v1/pods?a=b&watch=true", "/api/v1/watch/pods", "/api/v1/namespaces/a/pods/b/log?follow=1"] {
            assert!(is_stream(&parts(Request::get(path))), "{path}");
        }
        assert!(!is_stream(&parts(Request::get("/api/v1/pods?watch=false"))));
        assert!(is_repeatable(&parts(Request::get("/api/v1/namespaces/proxy/pods"))));
        assert!(!is_repeatable(&parts(Request::get("/api/v1/nodes/a/proxy/run"))));
        assert!(!is_repeatable(&parts(Request::get("/exec").header(header::UPGRADE, "websocket"))));
    }
}
