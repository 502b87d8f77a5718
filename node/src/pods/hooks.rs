//! Runs container lifecycle hooks: postStart and preStop.

use std::time::Duration;

use k8s_openapi::api::core::v1::{HTTPGetAction, HTTPHeader, LifecycleHandler, TCPSocketAction};
use pintle_base::clock;
use tokio::net::TcpStream;

use super::probes::{self, Target};

/// Runs a hook to completion, for at most `limit`. The error says why it failed.
pub async fn run(handler: &LifecycleHandler, target: &Target, limit: Duration) -> Result<(), String> {
    match clock::timeout(limit, try_run(handler, target, limit)).await {
        Ok(result) => result,
        Err(_) => Err(format!("hook did not end within {limit:?}")),
    }
}

async fn try_run(handler: &LifecycleHandler, target: &Target, limit: Duration) -> Result<(), String> {
    if let Some(exec) = &handler.exec {
        let command = exec.command.clone().unwrap_or_default();
        let output = target
            .runtime
            .run_command(&target.container_id, &command, limit)
            .await
            .map_err(|error| error.to_string())?;
        return match output.exit_code {
            0 => Ok(()),
            code => Err(format!("command {command:?} exited with {code}: {}", String::from_utf8_lossy(&output.stderr))),
        };
    }
    if let Some(sleep) = &handler.sleep {
        clock::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0))).await;
        return Ok(());
    }
    if !target.runtime.is_real() {
        return Ok(());
    }
    if let Some(get) = &handler.http_get {
        return send_http(get, target).await;
    }
    if let Some(tcp) = &handler.tcp_socket {
        return connect(tcp, target).await;
    }
    Ok(())
}

async fn connect(tcp: &TCPSocketAction, target: &Target) -> Result<(), String> {
    let port = probes::port(&tcp.port, &target.container).ok_or("port not found in the container")?;
    let host = destination(tcp.host.as_deref(), target)?;
    TcpStream::connect((host, port)).await.map(|_| ()).map_err(|error| error.to_string())
}

/// Sends the hook's HTTP request. Any response counts as success.
async fn send_http(get: &HTTPGetAction, target: &Target) -> Result<(), String> {
    let port = probes::port(&get.port, &target.container).ok_or("port not found in the container")?;
    let host = destination(get.host.as_deref(), target)?;
    let https = get.scheme.as_deref().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
    let path = get.path.as_deref().unwrap_or("/");
    let mut headers = get.http_headers.clone().unwrap_or_default();
    if !headers.iter().any(|header| header.name.eq_ignore_ascii_case("user-agent")) {
        headers.push(HTTPHeader {
            name: "User-Agent".to_owned(),
            value: format!("kube-lifecycle/1.{}", pintle_api::KUBERNETES_MINOR),
        });
    }
    match probes::http_request(host, port, path, https, &headers).await {
        // If an HTTPS hook reaches a plain HTTP server, retry over HTTP, but without credentials.
        Err(text) if https && text.contains("InvalidContentType") => {
            headers.retain(|header| !header.name.eq_ignore_ascii_case("authorization"));
            probes::http_request(host, port, path, false, &headers).await.map(|_| ())
        }
        response => response.map(|_| ()),
    }
}

fn destination<'a>(host: Option<&'a str>, target: &'a Target) -> Result<&'a str, &'static str> {
    let host = host.filter(|host| !host.is_empty()).unwrap_or(&target.ip);
    if host.is_empty() { Err("the pod has no address") } else { Ok(host) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Container;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::runtime::SimulatedRuntime;

    fn target() -> Target {
        Target {
            runtime: Arc::new(SimulatedRuntime::default()),
            container_id: String::new(),
            ip: "127.0.0.1".to_owned(),
            container: Container::default(),
        }
    }

    /// Runs a hook against a server that sends `response` to each request.
    async fn told(scheme: &str, response: &'static str) -> Result<(), String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        let server = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = [0; 1024];
                stream.read(&mut head).await.unwrap_or_default();
                stream.write_all(response.as_bytes()).await.unwrap_or_default();
            }
        });
        let get = serde_json::from_value(json!({ "port": port, "scheme": scheme })).expect("action");
        let result = send_http(&get, &target()).await;
        server.abort();
        result
    }

    #[tokio::test]
    async fn any_answer_to_a_hook_will_do() {
        for response in ["HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", "HTTP/1.1 404 No\r\nContent-Length: 0\r\n\r\n"]
        {
            assert_eq!(told("HTTP", response).await, Ok(()), "{response}");
            assert_eq!(told("HTTPS", response).await, Ok(()), "plain text where TLS was expected: {response}");
        }
        assert!(told("HTTP", "nonsense\r\n\r\n").await.is_err());
    }

    #[tokio::test]
    async fn a_sleep_hook_lasts_for_its_seconds() {
        let sleep = |seconds: i64| -> LifecycleHandler {
            serde_json::from_value(json!({ "sleep": { "seconds": seconds } })).expect("handler")
        };
        assert_eq!(run(&sleep(0), &target(), Duration::from_secs(60)).await, Ok(()));
        let ended = run(&sleep(3600), &target(), Duration::from_millis(1)).await;
        assert_eq!(ended, Err("hook did not end within 1ms".to_owned()));
    }

    #[tokio::test]
    async fn a_tcp_socket_hook_connects_to_its_port() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        let tcp: TCPSocketAction = serde_json::from_value(json!({ "port": port })).expect("action");
        assert_eq!(connect(&tcp, &target()).await, Ok(()));
        clock::timeout(Duration::from_secs(60), listener.accept()).await.expect("in time").expect("a connection");
    }
}
