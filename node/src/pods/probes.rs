//! Executes exec, HTTP, TCP and gRPC probes, and applies their success and failure thresholds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use k8s_openapi::api::core::v1::{Container, HTTPHeader, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use pintle_base::clock;
use pintle_dataplane::tls;
use tokio::net::TcpStream;
use url::{Position, Url};

use crate::limits;
use crate::pod_spec::env;
use crate::runtime::{Runtime, RuntimeError};

/// Time beyond its timeout in which a probe can still report a more specific error.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(500);

/// The type of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Startup,
    Readiness,
    Liveness,
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Readiness => "Readiness",
            Self::Liveness => "Liveness",
        }
    }
}

/// The container that a probe or hook runs against.
#[derive(Clone)]
pub struct Target {
    pub runtime: Arc<dyn Runtime>,
    pub container_id: String,
    /// Address of the pod, or of the node for pods on its network.
    pub ip: String,
    pub container: Container,
}

/// The result of one probe attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Success,
    /// Counts as success, but is reported.
    Warning(String),
    Failure(String),
    /// The probe could not run, which says nothing about the container. Counts towards neither threshold.
    Unknown(String),
}

/// The end of an HTTP probe or hook.
pub struct HttpResponse {
    pub status: u16,
    location: Option<String>,
    /// The start of the body.
    body: Vec<u8>,
}

/// A probe's timing and thresholds, with Kubernetes' defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub delay: Duration,
    pub period: Duration,
    pub timeout: Duration,
    pub successes: i32,
    pub failures: i32,
}

impl Timing {
    pub fn of(probe: &Probe) -> Self {
        let seconds = |value: Option<i32>, default: u64| {
            Duration::from_secs(value.and_then(|value| u64::try_from(value).ok()).unwrap_or(default))
        };
        Self {
            delay: seconds(probe.initial_delay_seconds, 0),
            period: seconds(probe.period_seconds, 10).max(Duration::from_secs(1)),
            timeout: seconds(probe.timeout_seconds, 1).max(Duration::from_secs(1)),
            successes: probe.success_threshold.unwrap_or(1).max(1),
            failures: probe.failure_threshold.unwrap_or(3).max(1),
        }
    }
}

/// Counts consecutive probe results against the thresholds. No I/O.
#[derive(Debug)]
pub struct Counter {
    pace: Timing,
    last: Option<bool>,
    run: i32,
}

impl Counter {
    pub fn new(pace: Timing) -> Self {
        Self { pace, last: None, run: 0 }
    }

    /// Records one attempt. Returns `Some(result)` once the threshold for that result is reached.
    pub fn take(&mut self, success: bool) -> Option<bool> {
        if self.last == Some(success) {
            self.run = self.run.saturating_add(1);
        } else {
            (self.last, self.run) = (Some(success), 1);
        }
        let needed = if success { self.pace.successes } else { self.pace.failures };
        (self.run >= needed).then_some(success)
    }
}

/// Probes once.
pub async fn run(probe: &Probe, target: &Target, timeout: Duration) -> ProbeResult {
    if let Some(exec) = &probe.exec {
        return match expand_command(exec.command.as_deref().unwrap_or_default(), &target.container) {
            Some(command) => exec_probe(&command, target, timeout).await,
            None => ProbeResult::Unknown("the command is too large after $(VAR) expansion".to_owned()),
        };
    }
    if !target.runtime.is_real() {
        return ProbeResult::Success; // nothing listens behind a simulated address
    }

    match clock::timeout(timeout + TIMEOUT_MARGIN, network_probe(probe, target, timeout)).await {
        Ok(Ok(result)) => result,
        Ok(Err(text)) => ProbeResult::Failure(text),
        Err(_) => ProbeResult::Failure(format!("probe did not respond within {timeout:?}")),
    }
}

async fn network_probe(probe: &Probe, target: &Target, timeout: Duration) -> Result<ProbeResult, String> {
    if let Some(get) = &probe.http_get {
        let Some(port) = port(&get.port, &target.container) else { return Ok(unknown_port()) };
        let host = get.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(&target.ip);
        let https = get.scheme.as_deref().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
        let path = get.path.as_deref().unwrap_or("/");
        let headers = get.http_headers.as_deref().unwrap_or_default();
        return clock::timeout(timeout, http_get(host, port, path, https, headers))
            .await
            .map_err(|_| exceeded(host, port, path))?;
    }
    if let Some(tcp) = &probe.tcp_socket {
        let Some(port) = port(&tcp.port, &target.container) else { return Ok(unknown_port()) };
        let host = tcp.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(&target.ip);
        tcp_probe(host, port, timeout).await?;
    } else if let Some(grpc) = &probe.grpc {
        let port = u16::try_from(grpc.port).map_err(|_| "port out of range")?;
        grpc_probe(&target.ip, port, grpc.service.clone().unwrap_or_default(), timeout).await?;
    }
    Ok(ProbeResult::Success)
}

fn unknown_port() -> ProbeResult {
    ProbeResult::Unknown("port not found in the container".to_owned())
}

fn exceeded(host: &str, port: u16, path: &str) -> String {
    format!(
        "Get \"http://{host}:{port}{path}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
    )
}

/// Expands `$(VAR)` with the literal values in the container's `env`. As in the kubelet, a variable with `valueFrom` is
/// empty. Returns `None` if the result is too large.
fn expand_command(command: &[String], container: &Container) -> Option<Vec<String>> {
    let variables = container.env.iter().flatten();
    let values: BTreeMap<&str, &str> =
        variables.map(|variable| (variable.name.as_str(), variable.value.as_deref().unwrap_or_default())).collect();

    let inserted = Cell::new(0_usize);
    let mut expanded = Vec::new();
    for word in command {
        let bytes = env::expand(word, |name| {
            let value = *values.get(name)?;
            inserted.set(inserted.get().saturating_add(value.len()));
            (inserted.get() <= limits::EXPANDED_BYTES).then_some(value.as_bytes())
        });
        expanded.push(String::from_utf8_lossy(&bytes).into_owned());
    }
    (inserted.get() <= limits::EXPANDED_BYTES).then_some(expanded)
}

async fn exec_probe(command: &[String], target: &Target, timeout: Duration) -> ProbeResult {
    let runtime = &target.runtime;
    // The wait for a runtime that hangs must not use up the command's time.
    if let Err(error) = runtime.version().await {
        return ProbeResult::Unknown(error.to_string());
    }

    match clock::timeout(timeout + TIMEOUT_MARGIN, runtime.run_command(&target.container_id, command, timeout)).await {
        Ok(Ok(output)) if output.exit_code == 0 => ProbeResult::Success,
        Ok(Ok(output)) => {
            let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
            ProbeResult::Failure(String::from_utf8_lossy(&text[..text.len().min(limits::PROBE_OUTPUT)]).into_owned())
        }
        // A healthy containerd is also late while a child of the command keeps its output open.
        Ok(Err(RuntimeError::Deadline { .. })) | Err(_) => {
            match clock::timeout(limits::PROBE_RUNTIME_CHECK, runtime.version()).await {
                Ok(Ok(_)) => ProbeResult::Failure(format!("command {command:?} timed out")),
                Ok(Err(_)) | Err(_) => ProbeResult::Unknown("the container runtime does not respond".to_owned()),
            }
        }
        Ok(Err(error)) => ProbeResult::Unknown(without_exec_id(&error.to_string())),
    }
}

/// Removes the random id that containerd gives each command, because only identical events are aggregated.
fn without_exec_id(error: &str) -> String {
    if let Some((before, rest)) = error.split_once(" exec \"")
        && let Some((id, after)) = rest.split_once('"')
        && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return format!("{before} exec{after}");
    }
    error.to_owned()
}

async fn tcp_probe(host: &str, port: u16, timeout: Duration) -> Result<(), String> {
    match clock::timeout(timeout, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(format!("dial tcp {host}:{port}: connect: {error}")),
        Err(_) => Err(format!("dial tcp {host}:{port}: i/o timeout")),
    }
}

async fn grpc_probe(ip: &str, port: u16, service: String, timeout: Duration) -> Result<(), String> {
    let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{host}:{port}")).map_err(|error| error.to_string())?;
    let channel = endpoint.connect_timeout(timeout).timeout(timeout).connect().await;
    let channel = channel.map_err(|error| format!("error: failed to connect service \"{host}:{port}\": {error}"))?;
    let failed = |text: &str| format!("error: health rpc failed: {text}");
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.map_err(|error| failed(&error.to_string()))?;
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let response = client.unary(tonic::Request::new(HealthCheckRequest { service }), path, codec).await;
    match response.map_err(|status| failed(status.message()))?.into_inner().status {
        SERVING => Ok(()),
        status => Err(format!("service unhealthy (responded with {status})")),
    }
}

/// `SERVING` in the gRPC health protocol, whose two messages are small enough to define here.
const SERVING: i32 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// A port by number or by the container's name for it.
pub fn port(port: &IntOrString, container: &Container) -> Option<u16> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => match name.parse() {
            Ok(number) => number,
            Err(_) => container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(name))?.container_port,
        },
    };
    u16::try_from(number).ok().filter(|port| *port > 0)
}

/// Runs an HTTP probe. A redirect that is not followed succeeds with a warning, because it checked nothing.
async fn http_get(
    host: &str,
    port: u16,
    path: &str,
    https: bool,
    headers: &[HTTPHeader],
) -> Result<ProbeResult, String> {
    let HttpResponse { status, body, .. } = http_request(host, port, path, https, headers).await?;
    match status {
        200..300 => Ok(ProbeResult::Success),
        300..400 => {
            let body = String::from_utf8_lossy(&body);
            Ok(ProbeResult::Warning(format!("Probe terminated redirects, Response body: {body}")))
        }
        status => Err(format!("HTTP probe failed with statuscode: {status}")),
    }
}

/// Sends a GET. Redirects within the host are followed, and certificates are not checked.
pub async fn http_request(
    host: &str,
    port: u16,
    path: &str,
    https: bool,
    headers: &[HTTPHeader],
) -> Result<HttpResponse, String> {
    let (mut port, mut https) = (port, https);
    let mut path = request_target(path);
    for _ in 0..limits::PROBE_REDIRECTS {
        let response = get_once(host, port, &path, https, headers).await?;
        let location = response.location.as_ref().filter(|_| (300..400).contains(&response.status));
        let current = http_url(host, port, &path, https);
        let Some(next) = location.and_then(|location| redirect_target(&current, location)) else {
            return Ok(response);
        };

        https = next.scheme() == "https";
        port = next.port_or_known_default().unwrap_or(port);
        path = next[Position::BeforePath..Position::AfterQuery].to_owned();
    }
    Err(format!("stopped after {} redirects", limits::PROBE_REDIRECTS))
}

/// Resolves the `Location` in the response to `current`. `None` if the redirect is not followed, because it is invalid
/// or leaves the host.
fn redirect_target(current: &str, location: &str) -> Option<Url> {
    let current = Url::parse(current).ok()?;
    let next = current.join(location).ok()?;
    let is_http = matches!(next.scheme(), "http" | "https");
    (!location.is_empty() && is_http && next.host() == current.host()).then_some(next)
}

fn http_url(host: &str, port: u16, path: &str, https: bool) -> String {
    let scheme = if https { "https" } else { "http" };
    format!("{scheme}://{}{path}", authority(host, port))
}

fn authority(host: &str, port: u16) -> String {
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Turns the `path` of a probe or hook into a request target. As in the kubelet, it is read as a URL with an optional
/// query, or as a literal path if it has an invalid escape.
fn request_target(text: &str) -> String {
    const QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');
    const PATH: &AsciiSet = &QUERY.add(b'\\').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');
    const LITERAL_PATH: &AsciiSet = &PATH.add(b'%').add(b'?').add(b'#');

    let text = text.strip_prefix('/').unwrap_or(text);
    let url = text.split_once('#').map_or(text, |(url, _fragment)| url);
    let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));

    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if path.split('%').skip(1).all(is_escape) {
        format!("/{}{}", utf8_percent_encode(path, PATH), utf8_percent_encode(query, QUERY))
    } else {
        format!("/{}", utf8_percent_encode(text, LITERAL_PATH))
    }
}

async fn get_once(
    host: &str,
    port: u16,
    path: &str,
    https: bool,
    headers: &[HTTPHeader],
) -> Result<HttpResponse, String> {
    let authority = authority(host, port);
    let failed = |what: &dyn std::fmt::Display| format!("Get \"{}\": {what}", http_url(host, port, path, https));
    let stream = TcpStream::connect((host, port))
        .await
        .map_err(|error| failed(&format!("dial tcp {authority}: connect: {error}")))?;
    let mut request = http::Request::get(path).header("Connection", "close");
    let own = |name: &str| headers.iter().any(|header| header.name.eq_ignore_ascii_case(name));
    if !own("host") {
        request = request.header("Host", authority);
    }
    if !own("user-agent") {
        request = request.header("User-Agent", format!("kube-probe/1.{}", pintle_api::KUBERNETES_MINOR));
    }
    if !own("accept") {
        request = request.header("Accept", "*/*");
    }
    // As in the kubelet, an empty value removes the default Accept header.
    for header in
        headers.iter().filter(|header| !(header.value.is_empty() && header.name.eq_ignore_ascii_case("accept")))
    {
        request = request.header(&header.name, header.value.as_bytes());
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| failed(&error))?;
    if https {
        let config = tls::unchecked().map_err(|error| failed(&error))?;
        let stream = pintle_wire::tls::connect(&config, host, stream).await.map_err(|error| failed(&error))?;
        exchange(stream, request).await.map_err(|error| failed(&error))
    } else {
        exchange(stream, request).await.map_err(|error| failed(&error))
    }
}

async fn exchange(
    stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    request: http::Request<Empty<Bytes>>,
) -> Result<HttpResponse, hyper::Error> {
    let (head, mut body) = pintle_wire::http1::send(stream, request).await?.into_parts();
    let location = head.headers.get(http::header::LOCATION).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let mut taken = Vec::new();
    while taken.len() <= limits::PROBE_BODY
        && let Some(Ok(frame)) = body.frame().await
    {
        taken.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
    }
    taken.truncate(limits::PROBE_OUTPUT);
    Ok(HttpResponse { status: head.status.as_u16(), location, body: taken })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn exec_probes_expand_literal_variables() {
        let large = "x".repeat(limits::EXPANDED_BYTES);
        let variables = json!([{ "name": "PORT", "value": "80" }, { "name": "LARGE", "value": large }]);
        let container: Container = serde_json::from_value(json!({ "name": "c", "env": variables })).expect("container");
        let expand = |word: &str| expand_command(&[word.to_owned()], &container);
        assert_eq!(expand("$(PORT) $$(PORT) $(date)"), Some(vec!["80 $(PORT) $(date)".to_owned()]));
        assert_eq!(expand("$(LARGE)$(PORT)"), None);
    }

    #[test]
    fn relative_redirects_are_resolved() {
        for (location, want) in [
            ("login", Some("http://h:81/a/login")),
            ("./c/?to=http://h/", Some("http://h:81/a/c/?to=http://h/")),
            ("../../c", Some("http://h:81/c")),
            (".", Some("http://h:81/a/")),
            ("?r", Some("http://h:81/a/b?r")),
            ("/c/../d e", Some("http://h:81/d%20e")),
            ("//h/c", Some("http://h/c")),
            ("https://h/c", Some("https://h/c")),
            ("//other/c", None),
            ("ftp://h/c", None),
            ("", None),
        ] {
            assert_eq!(redirect_target("http://h:81/a/b?q=/", location).as_ref().map(Url::as_str), want);
        }
    }

    #[test]
    fn errors_of_the_same_exec_probe_are_identical() {
        let want = r#"failed to exec in container: failed to start exec: exec: "dd": executable file not found"#;
        assert_eq!(without_exec_id(&want.replace("start exec", r#"start exec "07af""#)), want);
        assert_eq!(without_exec_id(want), want);
    }

    #[test]
    fn results_change_after_enough_equal_answers() {
        let probe: Probe =
            serde_json::from_value(json!({ "failureThreshold": 2, "successThreshold": 2 })).expect("probe");
        let mut counter = Counter::new(Timing::of(&probe));
        let results: Vec<_> =
            [true, true, false, true, false, false].into_iter().map(|success| counter.take(success)).collect();
        assert_eq!(results, [None, Some(true), None, None, None, Some(false)]);
    }

    #[test]
    fn http_paths_are_escaped() {
        for (path, want) in [
            ("", "/"),
            ("/a b/", "/a%20b/"),
            ("a%20b", "/a%20b"),
            ("/é?q={a b}&r=5%#top", "/%C3%A9?q={a%20b}&r=5%"),
            ("/100%?q", "/100%25%3Fq"),
        ] {
            assert_eq!(request_target(path), want);
            assert!(want.parse::<http::Uri>().is_ok(), "{want}");
        }
    }

    #[test]
    fn ports_by_number_and_name() {
        let container: Container =
            serde_json::from_value(json!({ "name": "c", "ports": [{ "name": "http", "containerPort": 8080 }] }))
                .expect("container");
        let of = |text: &str| port(&IntOrString::String(text.into()), &container);
        assert_eq!(
            (of("http"), of("81"), of("x"), port(&IntOrString::Int(70_000), &container)),
            (Some(8080), Some(81), None, None)
        );
    }

    #[tokio::test]
    async fn a_port_that_listens_is_alive() {
        let port = pintle_base::ports::free().expect("a port");
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await.expect("bind");
        let limit = Duration::from_secs(10);
        assert_eq!(tcp_probe("127.0.0.1", port, limit).await, Ok(()), "nothing needs to be said");
        drop(listener);
        let text = tcp_probe("127.0.0.1", port, limit).await.expect_err("refused");
        assert!(text.starts_with(&format!("dial tcp 127.0.0.1:{port}: connect: ")), "{text}");
    }

    async fn server(responses: Vec<&'static str>) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        tokio::spawn(async move {
            for response in responses {
                let (mut stream, _) = listener.accept().await.expect("accept");
                let mut head = [0; 1024];
                assert_ne!(stream.read(&mut head).await.expect("read"), 0, "a request came");
                stream.write_all(response.as_bytes()).await.expect("write");
            }
        });
        port
    }

    #[tokio::test]
    async fn http_answers() {
        let ok = server(vec!["HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"]).await;
        assert_eq!(http_get("127.0.0.1", ok, "/", false, &[]).await, Ok(ProbeResult::Success));
        let elsewhere =
            server(vec!["HTTP/1.1 302 F\r\nLocation: http://other.invalid/\r\nContent-Length: 5\r\n\r\nFound"]).await;
        let warning = ProbeResult::Warning("Probe terminated redirects, Response body: Found".into());
        assert_eq!(http_get("127.0.0.1", elsewhere, "/", false, &[]).await, Ok(warning));
        let bad = server(vec!["HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n"]).await;
        assert_eq!(
            http_get("127.0.0.1", bad, "x", false, &[]).await,
            Err("HTTP probe failed with statuscode: 503".into())
        );
        let moved = server(vec![
            "HTTP/1.1 302 F\r\nLocation: /next\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 404 N\r\nContent-Length: 0\r\n\r\n",
        ])
        .await;
        assert_eq!(
            http_get("127.0.0.1", moved, "/", false, &[]).await,
            Err("HTTP probe failed with statuscode: 404".into())
        );
        let nonsense = server(vec!["garbage\r\n\r\n"]).await;
        assert!(http_get("127.0.0.1", nonsense, "/", false, &[]).await.is_err());
    }

    #[test]
    fn a_probe_has_its_own_timing() {
        let probe = json!({ "initialDelaySeconds": 2, "periodSeconds": 3, "timeoutSeconds": 4 });
        let timing = Timing::of(&serde_json::from_value(probe).expect("probe"));
        assert_eq!([timing.delay, timing.period, timing.timeout], [2, 3, 4].map(Duration::from_secs));
    }

    /// Runs a probe against a pod with the address `ip`.
    async fn probed(probe: serde_json::Value, ip: &str) -> Result<(), String> {
        let target = Target {
            runtime: Arc::new(crate::runtime::SimulatedRuntime::default()),
            container_id: String::new(),
            ip: ip.to_owned(),
            container: Container::default(),
        };
        let probe: Probe = serde_json::from_value(probe).expect("probe");
        network_probe(&probe, &target, Duration::from_secs(30))
            .await
            .map(|result| assert_eq!(result, ProbeResult::Success))
    }

    /// Returns what a probe has sent to a local port when `end` arrives.
    async fn sent(handler: &str, mut action: serde_json::Value, ip: &str, end: &str) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        action["port"] = json!(listener.local_addr().expect("address").port());
        let received = async {
            let (mut stream, _) = listener.accept().await.expect("accept");
            let mut bytes: Vec<u8> = Vec::new();
            while !String::from_utf8_lossy(&bytes).contains(end) {
                bytes.push(stream.read_u8().await.expect("more of the request"));
            }
            (String::from_utf8_lossy(&bytes).to_lowercase(), stream)
        };
        tokio::select! {
            (text, _stream) = received => text,
            result = probed(json!({ handler: action }), ip) => format!("the probe ended first: {result:?}"),
        }
    }

    #[tokio::test]
    async fn probes_send_what_their_action_says() {
        let get = |name: &str, value: &str| json!({ "host": "127.0.0.1", "path": "/up", "httpHeaders": [{ "name": name, "value": value }] });
        let request = sent("httpGet", get("X-Probe", "1"), "", "\r\n\r\n").await;
        for want in ["get /up http/1.1\r\n", "\r\nx-probe: 1\r\n", "\r\naccept: */*\r\n"] {
            assert!(request.contains(want), "{request}");
        }
        let request = sent("httpGet", get("X-Probe", "café"), "", "\r\n\r\n").await;
        assert!(request.contains("\r\nx-probe: café\r\n"), "{request}");
        let request = sent("httpGet", get("Accept", ""), "", "\r\n\r\n").await;
        assert!(request.starts_with("get ") && !request.contains("accept"), "{request}");
        let hello = sent("httpGet", json!({ "scheme": "HTTPS" }), "127.0.0.1", "\x03").await;
        assert_eq!(hello, "\x16\x03", "the start of a TLS handshake");
        let request = sent("grpc", json!({ "service": "shop.cart" }), "127.0.0.1", "shop.cart").await;
        assert!(request.ends_with("shop.cart"), "{request}");
    }

    #[tokio::test]
    async fn a_tcp_probe_connects_to_its_host_instead_of_the_pod() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        assert_eq!(probed(json!({ "tcpSocket": { "host": "127.0.0.1", "port": port } }), "").await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn probe_that_cannot_run_has_an_unknown_result() {
        let dir = tempfile::tempdir().expect("directory");
        let _hung = tokio::net::UnixListener::bind(dir.path().join("hung")).expect("bind");
        let exec = json!({ "exec": { "command": ["true"] } });
        let unnamed_port = json!({ "tcpSocket": { "port": "http" } });

        for (socket, probe) in [("stopped", exec.clone()), ("hung", exec), ("stopped", unnamed_port)] {
            let target = Target {
                runtime: Arc::new(crate::runtime::CriRuntime::new(&dir.path().join(socket))),
                container_id: "c".to_owned(),
                ip: String::new(),
                container: Container::default(),
            };
            let result = run(&serde_json::from_value(probe).expect("probe"), &target, Duration::from_secs(1)).await;
            assert!(matches!(result, ProbeResult::Unknown(_)), "{socket}: {result:?}");
        }
    }

    /// As in the kubelet, the limit counts requests, including the first.
    #[tokio::test]
    async fn redirects_stop_exactly_at_their_limit() {
        let most = limits::PROBE_REDIRECTS;
        for requests in most - 1..=most + 1 {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
            let port = listener.local_addr().expect("address").port();
            let serve = async {
                for request in 1..=requests.min(most) {
                    let (mut stream, _) = listener.accept().await.expect("accept");
                    let mut head = Vec::new();
                    while !head.ends_with(b"\r\n\r\n") {
                        head.push(stream.read_u8().await.expect("more of the request"));
                    }
                    let status = if request < requests { "302 Found" } else { "200 OK" };
                    let response = format!("HTTP/1.1 {status}\r\nlocation: /next\r\ncontent-length: 0\r\n\r\n");
                    stream.write_all(response.as_bytes()).await.expect("write");
                }
            };

            let both = async { tokio::join!(http_request("127.0.0.1", port, "/", false, &[]), serve).0 };
            let result = pintle_base::clock::timeout(Duration::from_secs(60), both).await.expect("in time");
            let want = if requests <= most { Ok(200) } else { Err(format!("stopped after {most} redirects")) };
            assert_eq!(result.map(|response| response.status), want);
        }
    }
}
