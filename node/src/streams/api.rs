//! The kubelet API under `nodes/NAME/proxy`: health, pods, stats and metrics in the kubelet's formats. It also lets
//! servers create, clone and remove local volumes, collect container logs and the status of Ingresses, and inspect a
//! pod's sockets.
//!
//! It is reached through a server, over the agent's own connection. The read-only paths are also served on the kubelet
//! [`super::port`], if that is enabled.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use pintle_base::error::Chain;
use pintle_client::{Key, SharedReflector};
use pintle_proto::cri_v1 as cri;
use pintle_rules::ingress_status;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};

use super::sockets;
use crate::pods::Context;
use crate::runtime::label;
use crate::volumes::{deleted, local};

pub type Reply = Response<Full<Bytes>>;

/// Serves the requests of one connection.
pub async fn serve(connection: impl AsyncRead + AsyncWrite + Unpin, pods: SharedReflector<Pod>, context: Arc<Context>) {
    let service = service_fn(|request: Request<Incoming>| {
        let (pods, context) = (pods.clone(), Arc::clone(&context));
        async move {
            let (method, path) = (request.method(), request.uri().path());
            Ok::<_, Infallible>(match path.strip_prefix("/volumes/") {
                Some(name) if method == Method::POST && context.runtime.is_real() => {
                    clone_volume(name.to_owned(), request.uri().query().unwrap_or_default().to_owned(), &context).await
                }
                Some(name) => {
                    let data_dir = context.runtime.is_real().then(|| context.data_dir.clone());
                    volume(method, name.to_owned(), data_dir).await
                }
                None if path.starts_with(deleted::PATH) => deleted_volumes(method, request.uri(), &context).await,
                None if path == "/kept/logs" && method == Method::GET => {
                    retained_logs(request.uri().query(), &context).await
                }
                None if path.starts_with("/sockets/") && method == Method::GET => inspect(path, &pods, &context).await,
                None if path == ingress_status::PATH && method == Method::GET => {
                    ingress_report(request.uri().query(), &context)
                }
                None => shown(method, path, &pods, &context).await,
            })
        }
    });
    let served = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(connection), service).await;
    if let Err(error) = served {
        tracing::debug!(%error, "request to the agent broke");
    }
}

/// Serves the read-only paths.
pub async fn shown(method: &Method, path: &str, pods: &SharedReflector<Pod>, context: &Context) -> Reply {
    if method == Method::GET && path.trim_end_matches('/') == "/runningpods" {
        return match context.runtime.containers(None).await {
            Ok(containers) => json_response(StatusCode::OK, &running_pods(&containers)),
            Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, &format!("{}\n", Chain(&error))),
        };
    }
    let used = if method == Method::GET { used(path, context, pods).await } else { None };
    used.unwrap_or_else(|| respond(method, path, pods))
}

/// The pods with running containers, as the runtime sees them. Unlike `/pods`, this shows a deleted pod that still runs.
fn running_pods(containers: &[cri::Container]) -> Value {
    let mut pods: BTreeMap<[&str; 3], Vec<Value>> = BTreeMap::new();
    for container in containers.iter().filter(|container| container.state() == cri::ContainerState::ContainerRunning) {
        let label = |key: &str| container.labels.get(key).map_or("", String::as_str);
        let pod = [label::POD_NAMESPACE, label::POD_NAME, label::POD_UID].map(label);
        let image = container.image.as_ref().map(|image| &image.image);
        pods.entry(pod).or_default().push(json!({ "name": label(label::CONTAINER_NAME), "image": image }));
    }
    let pod = |([namespace, name, uid], containers): ([&str; 3], Vec<Value>)| json!({ "metadata": { "namespace": namespace, "name": name, "uid": uid }, "spec": { "containers": containers } });
    json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods.into_iter().map(pod).collect::<Vec<_>>() })
}

/// Serves the stats and metrics paths; `None` for all others.
async fn used(path: &str, context: &Context, pods: &SharedReflector<Pod>) -> Option<Reply> {
    let (usage, data_dir) = (&context.usage, &context.data_dir);
    let text = |text: String| response(StatusCode::OK, METRICS, text);
    let agent = async || usage.kubelet(data_dir, pods.list()).await + &crate::dataplane::metrics().await;
    let result = match path.trim_end_matches('/') {
        "/stats/summary" => {
            usage.summary(data_dir, pods.list()).await.map(|summary| json_response(StatusCode::OK, &summary))
        }
        "/metrics" => Ok(text(agent().await)),
        "/metrics/resource" => usage.resources().await.map(text),
        "/metrics/cadvisor" => usage.whole_cadvisor(&context.facts.cgroup_root, pods.list()).await.map(text),
        "/metrics/node" => Ok(text(usage.machine().await)),
        // All metrics that servers retain, in one response. Node metrics are returned even if the runtime fails.
        "/metrics/kept" => {
            let containers = usage.whole_cadvisor(&context.facts.cgroup_root, pods.list()).await.unwrap_or_default();
            Ok(text(containers + &usage.machine().await + &agent().await))
        }
        _ => return None,
    };
    Some(
        result
            .unwrap_or_else(|error| response(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{}\n", Chain(&error)))),
    )
}

/// Serves the proxy's report, without the part whose digest is in the query.
fn ingress_report(query: Option<&str>, context: &Context) -> Reply {
    let Some(mut report) = context.ingress_report.borrow().clone() else {
        return failure(StatusCode::SERVICE_UNAVAILABLE, "the Ingress proxy does not report");
    };
    report.enforces_policies = context.guard.enforces_policies();
    if query.is_some_and(|known| known.contains(&report.digest)) {
        report.ingresses = None;
    }
    json_response(StatusCode::OK, &json!(report))
}

/// Serves `/sockets/NAMESPACE/POD[/SERVICE]`.
async fn inspect(path: &str, pods: &SharedReflector<Pod>, context: &Context) -> Reply {
    let mut names = path.split('/').skip(2);
    let [namespace, pod, service] = [(); 3].map(|()| names.next().unwrap_or_default());
    let inspected = match pods.get(&Key::new(namespace, pod)) {
        Some(pod) => sockets::inspect(context, &pod, service).await,
        None => Err("the pod is not on this node".to_owned()),
    };
    match inspected {
        Ok(inspection) => json_response(StatusCode::OK, &json!(inspection)),
        Err(message) => failure(StatusCode::SERVICE_UNAVAILABLE, &message),
    }
}

fn failure(code: StatusCode, message: &str) -> Reply {
    let status = json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message,
        "reason": "", "code": code.as_u16() });
    json_response(code, &status)
}

/// Returns the spooled log lines after the cursor, which is the whole query string.
async fn retained_logs(cursor: Option<&str>, context: &Context) -> Reply {
    let Some(logs) = context.retained_logs.get() else {
        return plain(StatusCode::NOT_FOUND, "this node keeps no logs\n");
    };
    match logs.page(cursor.unwrap_or_default().to_owned()).await {
        Ok(page) => response(StatusCode::OK, "application/octet-stream", page),
        Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, &format!("read the spool of logs: {error}\n")),
    }
}

/// Makes or removes the directory of a local volume. Without `data_dir`, as on a simulated node, there is none.
async fn volume(method: &Method, name: String, data_dir: Option<PathBuf>) -> Reply {
    match (method, data_dir) {
        (&Method::PUT, Some(data_dir)) => {
            volume_response(move || Ok(json!({ "path": local::make(&data_dir, &name)? }))).await
        }
        (&Method::DELETE, Some(data_dir)) => volume_response(move || remove_volume(data_dir, &name)).await,
        (&Method::PUT | &Method::DELETE | &Method::POST, None) => {
            json_response(StatusCode::OK, &json!({ "path": format!("/simulated/{name}") }))
        }
        _ => refused(StatusCode::METHOD_NOT_ALLOWED),
    }
}

fn remove_volume(data_dir: PathBuf, name: &str) -> io::Result<Value> {
    local::retire(&data_dir, name)?;
    // Delete in the background, because the volume may be large.
    std::thread::Builder::new().name("volume-remover".to_owned()).spawn(move || {
        if let Err(error) = local::sweep(&data_dir) {
            tracing::warn!(%error, "the content of a removed volume is still there, the next start tries again");
        }
    })?;
    Ok(json!({}))
}

/// Starts or polls the copy of the volume `source`. The path in the response is null until the copy is complete.
async fn clone_volume(name: String, source: String, context: &Context) -> Reply {
    let (clones, data_dir) = (context.clones.clone(), context.data_dir.clone());
    volume_response(move || Ok(json!({ "path": clones.poll(&data_dir, &name, &source)? }))).await
}

async fn deleted_volumes(method: &Method, uri: &http::Uri, context: &Context) -> Reply {
    if !context.runtime.is_real() {
        // A simulated node has no files to lose.
        return json_response(StatusCode::OK, &json!({ "state": "present" }));
    }
    let (method, uri, data_dir) = (method.clone(), uri.clone(), context.data_dir.clone());
    volume_response(move || deleted::respond(&method, uri.path(), uri.query().unwrap_or_default(), &data_dir)).await
}

async fn volume_response(work: impl FnOnce() -> io::Result<Value> + Send + 'static) -> Reply {
    match tokio::task::spawn_blocking(work).await.map_err(io::Error::other).flatten() {
        Ok(response) => json_response(StatusCode::OK, &response),
        Err(error) => {
            let code = match error.kind() {
                io::ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
                io::ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            failure(code, &format!("directory of the volume: {error}"))
        }
    }
}

fn respond(method: &Method, path: &str, pods: &SharedReflector<Pod>) -> Reply {
    match (method, path.trim_end_matches('/')) {
        (&Method::GET | &Method::HEAD, "/healthz") => response(StatusCode::OK, TEXT, "ok".to_owned()),
        (&Method::GET | &Method::HEAD, "/pods") => json_response(
            StatusCode::OK,
            &json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods.list() }),
        ),
        (_, "/healthz" | "/pods") => refused(StatusCode::METHOD_NOT_ALLOWED),
        _ => response(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned()),
    }
}

const TEXT: &str = "text/plain; charset=utf-8";
/// The content type of the Prometheus text format.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

fn json_response(code: StatusCode, what: &Value) -> Reply {
    response(code, "application/json", what.to_string())
}

pub fn plain(code: StatusCode, text: &str) -> Reply {
    response(code, TEXT, text.to_owned())
}

pub fn refused(code: StatusCode) -> Reply {
    response(code, TEXT, format!("{} method not allowed\n", code.as_u16()))
}

fn response(code: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_and_pods_are_reported() {
        let pods = SharedReflector::detached();
        let code = |method, path| respond(&method, path, &pods).status().as_u16();
        assert_eq!([code(Method::GET, "/healthz"), code(Method::GET, "/pods/")], [200, 200]);
        assert_eq!([code(Method::POST, "/pods"), code(Method::GET, "/run/a/b")], [405, 404]);
    }

    #[test]
    fn running_pods_are_those_with_a_running_container() {
        let container = |pod: &str, name: &str, state: cri::ContainerState| cri::Container {
            labels: [(label::POD_NAME.into(), pod.into()), (label::CONTAINER_NAME.into(), name.into())].into(),
            state: state.into(),
            ..cri::Container::default()
        };
        let (running, exited) = (cri::ContainerState::ContainerRunning, cri::ContainerState::ContainerExited);
        let list =
            running_pods(&[container("a", "x", running), container("b", "x", exited), container("a", "y", running)]);
        let [pod] = list["items"].as_array().expect("items").as_slice() else { panic!("{list}") };
        assert_eq!((&pod["metadata"]["name"], &pod["spec"]["containers"][1]["name"]), (&json!("a"), &json!("y")));
    }

    #[tokio::test]
    async fn servers_have_directories_of_volumes_made_and_removed() {
        use http_body_util::BodyExt;

        let data = tempfile::tempdir().expect("directory");
        let ask = async |method, name: &str, data_dir| {
            let response = volume(&method, name.to_owned(), data_dir).await;
            let code = response.status().as_u16();
            let body = response.into_body().collect().await.expect("a body").to_bytes();
            (code, serde_json::from_slice::<Value>(&body).unwrap_or_default())
        };
        let real = || Some(data.path().to_owned());
        let (code, made) = ask(Method::PUT, "pvc-1", real()).await;
        let path = PathBuf::from(made["path"].as_str().expect("a path"));
        assert!(code == 200 && path.is_dir());
        assert_eq!(ask(Method::DELETE, "pvc-1", real()).await.0, 200);
        assert!(!path.exists());
        let (code, why) = ask(Method::PUT, "..", real()).await;
        assert_eq!(
            (code, &why["message"]),
            (400, &json!("directory of the volume: \"..\" is not a valid volume name"))
        );
        assert_eq!(ask(Method::PUT, "pvc-1", None).await, (200, json!({ "path": "/simulated/pvc-1" })));
        assert_eq!(ask(Method::GET, "pvc-1", real()).await.0, 405);
    }
}
