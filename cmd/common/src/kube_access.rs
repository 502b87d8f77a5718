//! Reads kubeconfig files, and connects to the API server that they name.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::config::{Config, Kubeconfig};
use pintle_base::clock;
use pintle_client::remote::unverified::AnyServer;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::util::BoxCloneSyncService;

use crate::yaml;

const CONNECT: Duration = Duration::from_secs(5);

pub type Connector = BoxCloneSyncService<http::Uri, Stream, std::io::Error>;

/// Reads and merges the kubeconfig files as kubectl does. They are read here, not by kube, so that they may use the
/// same text encodings as pintle's other files.
pub fn read(files: &[PathBuf]) -> Result<Kubeconfig> {
    files.iter().try_fold(Kubeconfig::default(), |merged, path| {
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

/// A pool of HTTP/1.1 connections to the server of `config`, with the user's certificate if there is one. Tokens and
/// plugins need kube's authentication layer on top.
pub fn http_client(config: &Config) -> Result<Client<Connector, Full<Bytes>>> {
    let (tls, server) = (TlsConnector::from(Arc::new(tls(config)?)), &config.cluster_url);
    let (Some("https"), Some(host)) = (server.scheme_str(), server.host()) else {
        bail!("the kubeconfig's server {server} is not an https:// address")
    };
    let host = host.trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(config.tls_server_name.clone().unwrap_or_else(|| host.clone()))
        .context("read the server's name")?;
    let address = (host, server.port_u16().unwrap_or(443));
    let connector = tower::service_fn(move |_: http::Uri| Box::pin(dial(tls.clone(), name.clone(), address.clone())));
    Ok(Client::builder(TokioExecutor::new()).build(Connector::new(connector)))
}

/// The TLS settings of `config`, with the current content of its certificate files.
pub fn tls(config: &Config) -> Result<rustls::ClientConfig> {
    let builder = pintle_wire::tls::cluster_client_builder();
    let builder = if config.accept_invalid_certs {
        builder.dangerous().with_custom_certificate_verifier(AnyServer::verifier(&pintle_wire::tls::crypto_provider()))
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
pub struct Stream(TokioIo<TlsStream<TcpStream>>);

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
