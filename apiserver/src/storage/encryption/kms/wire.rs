//! KMS v2 on the wire: the messages of `v2.KeyManagementService`, and calls of it over a unix socket.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use pintle_base::clock;
use pintle_proto::codec::SmallMessages;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::storage::encryption::limits;

#[derive(Clone, PartialEq, Message)]
pub struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct StatusResponse {
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(string, tag = "2")]
    pub healthz: String,
    #[prost(string, tag = "3")]
    pub key_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct DecryptRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub ciphertext: Bytes,
    #[prost(string, tag = "2")]
    pub uid: String,
    #[prost(string, tag = "3")]
    pub key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DecryptResponse {
    #[prost(bytes = "bytes", tag = "1")]
    pub plaintext: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct EncryptRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub plaintext: Bytes,
    #[prost(string, tag = "2")]
    pub uid: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct EncryptResponse {
    #[prost(bytes = "bytes", tag = "1")]
    pub ciphertext: Bytes,
    #[prost(string, tag = "2")]
    pub key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    pub annotations: BTreeMap<String, Vec<u8>>,
}

pub const STATUS: &str = "/v2.KeyManagementService/Status";
pub const DECRYPT: &str = "/v2.KeyManagementService/Decrypt";
pub const ENCRYPT: &str = "/v2.KeyManagementService/Encrypt";

pub struct Service {
    channel: Channel,
    timeout: Duration,
}

impl Service {
    /// Connects lazily, and must be called inside a tokio runtime. `endpoint` is `unix:///path`, or `unix:///@name` for
    /// an abstract socket.
    pub fn new(endpoint: &str, timeout: Duration) -> Self {
        let path = endpoint.trim_start_matches("unix://");
        let path = PathBuf::from(path.strip_prefix("/@").map_or_else(|| path.to_owned(), |name| format!("\0{name}")));
        let connector = tower::service_fn(move |_: http::Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        // The address is only a name here: the connector above decides where bytes go.
        let channel = Endpoint::from_static("http://kms.local").connect_with_connector_lazy(connector);
        Self { channel, timeout }
    }

    pub async fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(limits::MESSAGE_BYTES);
        let call = async {
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(method);
            client.unary(Request::new(request), path, SmallMessages::<Q, A>::default()).await
        };
        match clock::timeout(self.timeout, call).await {
            Ok(response) => response.map(tonic::Response::into_inner),
            Err(_) => Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded")),
        }
    }
}
