//! Helpers of this crate's tests.

use pintle_client::Clients;
use serde_json::Value;

/// Clients of an API that maps the query string of each request to one line of JSON.
pub(crate) fn clients(respond: impl Fn(&str) -> Value + Clone + Send + Sync + 'static) -> Clients {
    Clients::in_process(tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let body = format!("{}\n", respond(request.uri().query().unwrap_or_default()));
        std::future::ready(Ok::<_, tower::BoxError>(http::Response::new(body)))
    }))
}
