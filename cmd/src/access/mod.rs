//! API access for commands that act as their user. Like kubectl, it uses the kubeconfig's context with its certificate,
//! token or plugin.
//!
//! Requests use HTTP/1.1, because WebSockets need it. A read whose connection breaks is retried ([`retry`]).

mod retry;

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::ConfigExt;
use kube::config::{Config, KubeConfigOptions, Kubeconfig};
use pintle_base::clock;
use pintle_client::remote::unverified::AnyServer;
use pintle_common::exit::{self, Exit};
use pintle_common::yaml;
use pintle_why::{Refusal, Source};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::init::{ADMIN_KUBECONFIG, SERVICE_DIRECTORY};

const CONNECT: Duration = Duration::from_secs(5);
/// The timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(clap::Args)]
pub struct AccessArgs {
    /// Kubeconfig file; default: the files in $KUBECONFIG, else ~/.kube/config, else this server's admin.kubeconfig
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context; default: the current context
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

impl AccessArgs {
    pub(crate) fn file(path: PathBuf) -> Self {
        Self { kubeconfig: Some(path), context: None }
    }

    /// The files that kubectl would read.
    pub(crate) fn files(&self) -> Result<Vec<PathBuf>> {
        let listed = std::env::var_os("KUBECONFIG")
            .map(|paths| std::env::split_paths(&paths).filter(|path| path.is_file()).collect::<Vec<_>>());
        Ok(match (&self.kubeconfig, listed) {
            (None, Some(paths)) if !paths.is_empty() => paths,
            (None, listed) => {
                let (own, installed) = (
                    pintle_common::kubeconfig_file::default_path()?,
                    Path::new(SERVICE_DIRECTORY).join(ADMIN_KUBECONFIG),
                );
                vec![if listed.is_none() && !own.exists() && installed.exists() { installed } else { own }]
            }
            (Some(path), _) => vec![path.clone()],
        })
    }

    /// Whether a flag chooses the cluster.
    pub(crate) fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }
}

/// An API client that authenticates as a kubeconfig's user.
pub struct Access {
    pub client: kube::Client,
    pub server: http::Uri,
}

impl Access {
    pub async fn open(args: &AccessArgs) -> Result<Self> {
        let usage = |error: anyhow::Error| {
            exit::with(
                Exit::Usage,
                format!("{error:#}; name a kubeconfig with --kubeconfig, or start a cluster: pintle cluster up"),
            )
        };
        let options = KubeConfigOptions { context: args.context.clone(), ..KubeConfigOptions::default() };
        let config = Config::from_custom_kubeconfig(read(args).map_err(usage)?, &options)
            .await
            .context("read the kubeconfig")
            .map_err(usage)?;
        let (tls, server) = (TlsConnector::from(Arc::new(tls(&config)?)), config.cluster_url.clone());
        let (Some("https"), Some(host)) = (server.scheme_str(), server.host()) else {
            bail!("the kubeconfig's server {server} is not an https:// address")
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(config.tls_server_name.clone().unwrap_or_else(|| host.clone()))
            .context("read the server's name")?;
        let address = (host, server.port_u16().unwrap_or(443));
        let connector =
            tower::service_fn(move |_: http::Uri| Box::pin(dial(tls.clone(), name.clone(), address.clone())));
        let http =
            hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build::<_, retry::RequestBody>(connector);
        let http = tower::service_fn(move |request| retry::send(http.clone(), request));
        let service = tower::ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer().context("get the kubeconfig's token")?)
            .layer(config.extra_headers_layer().context("read the kubeconfig's user")?)
            .service(http);
        Ok(Self { client: kube::Client::new(service, config.default_namespace), server })
    }
}

impl Access {
    /// The object or list at `path`.
    pub async fn json(&self, path: String) -> Result<Value, Refusal> {
        decoded(&self.get(path).await?)
    }

    /// Sends an object. `PATCH` means server-side apply; other methods send plain JSON.
    pub async fn send(&self, method: Method, path: String, object: &Value) -> Result<Value, Refusal> {
        let media_type = if method == Method::PATCH { "application/apply-patch+yaml" } else { "application/json" };
        let request = http::Request::builder().method(method).uri(path).header(CONTENT_TYPE, media_type);
        decoded(&self.exchange(request, object.to_string().into_bytes()).await?)
    }

    /// Sends `GET path` with a custom timeout, and returns the response whatever its status.
    pub async fn get_within(&self, path: String, time: Duration) -> Result<(StatusCode, Bytes), Refusal> {
        self.send_within(http::Request::get(path), Vec::new(), time).await
    }

    async fn exchange(&self, request: http::request::Builder, body: Vec<u8>) -> Result<Vec<u8>, Refusal> {
        let (code, body) = self.send_within(request, body, REQUEST_TIMEOUT).await?;
        if code.is_success() { Ok(body.into()) } else { Err(Refusal::of(code.as_u16(), &body)) }
    }

    async fn send_within(
        &self,
        request: http::request::Builder,
        body: Vec<u8>,
        time: Duration,
    ) -> Result<(StatusCode, Bytes), Refusal> {
        let call = async {
            let response = self.client.send(request.body(body.into())?).await?;
            anyhow::Ok((response.status(), response.into_body().collect_bytes().await?))
        };
        let result = clock::timeout(time, call).await.unwrap_or_else(|_| Err(anyhow!("no response within {time:?}")));
        result.map_err(|error| Refusal {
            code: 0,
            message: format!("{} does not respond: {}; see: pintle status", self.server, error.root_cause()),
        })
    }
}

impl Source for Access {
    fn get(&self, path: String) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        Box::pin(self.exchange(http::Request::get(path), Vec::new()))
    }
}

fn decoded(body: &[u8]) -> Result<Value, Refusal> {
    serde_json::from_slice(body)
        .map_err(|error| Refusal { code: 0, message: format!("the API's response is not JSON: {error}") })
}

/// Reads and merges the kubeconfig files as kubectl does. They are read here, not by kube, so that they may use the
/// same text encodings as pintle's other files.
fn read(args: &AccessArgs) -> Result<Kubeconfig> {
    args.files()?.iter().try_fold(Kubeconfig::default(), |merged, path| {
        let what = || format!("read {}", path.display());
        let mut one: Kubeconfig = serde_json::from_value(
            yaml::document(&pintle_base::text::read(path).with_context(what)?).with_context(what)?,
        )
        .with_context(what)?;
        let users = one.auth_infos.iter_mut().filter_map(|user| user.auth_info.as_mut());
        let files = users.flat_map(|user| [&mut user.client_certificate, &mut user.client_key, &mut user.token_file]);
        for file in files
            .chain(one.clusters.iter_mut().filter_map(|one| Some(&mut one.cluster.as_mut()?.certificate_authority)))
            .flatten()
        {
            *file = path.with_file_name(&*file).display().to_string();
        }
        merged.merge(one).with_context(what)
    })
}

fn tls(config: &Config) -> Result<rustls::ClientConfig> {
    let builder = rustls::ClientConfig::builder();
    let builder = if config.accept_invalid_certs {
        builder
            .dangerous()
            .with_custom_certificate_verifier(AnyServer::verifier(&rustls::crypto::ring::default_provider()))
    } else {
        let mut roots = rustls::RootCertStore::empty();
        let given =
            config.root_cert.clone().context("the kubeconfig names no certificate-authority for its cluster")?;
        roots.add_parsable_certificates(given.into_iter().map(CertificateDer::from));
        builder.with_root_certificates(roots)
    };
    // The key is wrapped to prevent accidental printing; serializing to JSON exposes it.
    let user = serde_json::to_value(&config.auth_info).context("read the kubeconfig's user")?;
    let pem = |key: &str| match (user[format!("{key}-data")].as_str(), user[key].as_str()) {
        (Some(data), _) => BASE64_STANDARD
            .decode(data.trim())
            .map(Some)
            .map_err(|_| anyhow!("{key}-data of the kubeconfig is not base64")),
        (None, Some(path)) => std::fs::read(path).map(Some).with_context(|| format!("read {path}")),
        (None, None) => Ok(None),
    };
    let (Some(chain), Some(key)) = (pem("client-certificate")?, pem("client-key")?) else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = CertificateDer::pem_slice_iter(&chain)
        .collect::<Result<_, _>>()
        .context("read the kubeconfig's client certificate")?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| anyhow!("the kubeconfig's client key is not PEM"))?;
    builder.with_client_auth_cert(chain, key).context("use the kubeconfig's client certificate")
}

async fn dial(tls: TlsConnector, name: ServerName<'static>, address: (String, u16)) -> std::io::Result<Stream> {
    let dialled = async {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        tls.connect(name, stream).await
    };
    Ok(Stream(TokioIo::new(clock::timeout(CONNECT, dialled).await.map_err(|_| std::io::ErrorKind::TimedOut)??)))
}

/// Adapts a TLS stream to hyper's connection pool.
struct Stream(TokioIo<TlsStream<TcpStream>>);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Task<'_>,
        buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_read(task, buffer)
    }
}

impl hyper::rt::Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, task: &mut Task<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(task, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Task<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Task<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(task)
    }
}
