//! The scheduler's requests for single objects.
//!
//! `kube::Api` decodes every response, with a decoder that this crate would compile again. These decode only what the
//! caller asks for.

use kube::Resource;
use kube::api::{DeleteParams, GetParams, Patch, PatchParams};
use kube::core::Request;
use pintle_client::{Key, json};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// One object of the API.
pub(crate) struct Object<'a> {
    client: &'a kube::Client,
    requests: Request,
    name: &'a str,
}

/// The body of a successful response.
pub(crate) struct Response(String);

impl Response {
    pub fn decode<K: DeserializeOwned>(&self) -> kube::Result<K> {
        json::decode(&self.0).map_err(kube::Error::SerdeError)
    }
}

impl<'a> Object<'a> {
    pub fn of<K: Resource<DynamicType = ()>>(client: &'a kube::Client, key: &'a Key) -> Self {
        let namespace = Some(key.namespace.as_str()).filter(|namespace| !namespace.is_empty());
        Self { client, requests: Request::new(K::url_path(&(), namespace)), name: &key.name }
    }

    pub async fn get<K: DeserializeOwned>(&self) -> kube::Result<K> {
        self.send(self.requests.get(self.name, &GetParams::default())).await?.decode()
    }

    pub async fn patch(&self, patch: &Patch<&Value>) -> kube::Result<Response> {
        self.send(self.requests.patch(self.name, &PatchParams::default(), patch)).await
    }

    pub async fn patch_status(&self, patch: &Patch<&Value>) -> kube::Result<Response> {
        self.send(self.requests.patch_subresource("status", self.name, &PatchParams::default(), patch)).await
    }

    pub async fn delete(&self, params: &DeleteParams) -> kube::Result<Response> {
        self.send(self.requests.delete(self.name, params)).await
    }

    async fn send(
        &self,
        request: Result<http::Request<Vec<u8>>, kube::core::request::Error>,
    ) -> kube::Result<Response> {
        self.client.request_text(request.map_err(kube::Error::BuildRequest)?).await.map(Response)
    }
}
