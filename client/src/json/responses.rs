//! Fills in Go's zero values in the responses to reads and writes of single objects, as reflectors do for lists and
//! watches. Otherwise a controller could have an object in its cache, but fail on every request for it.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Either, Full};
use kube::client::Body;
use pintle_api::kinds;
use pintle_api::schema::Message;
use tower::{BoxError, Service};

use super::zero_values;

/// Wraps the service of a `kube::Client`.
pub(crate) struct WithZeroValues<S>(pub S);

impl<S, B> Service<Request<Body>> for WithZeroValues<S>
where
    S: Service<Request<Body>, Response = Response<B>>,
    S::Future: Send + 'static,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Either<B, Full<Bytes>>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Either<B, Full<Bytes>>>, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let schema = schema_to_fill(request.uri().path());
        let response = self.0.call(request);
        Box::pin(async move {
            let response = response.await.map_err(boxed)?;
            let Some(schema) = schema else { return Ok(response.map(Either::Left)) };

            let (mut parts, body) = response.into_parts();
            let bytes = body.collect().await.map_err(boxed)?.to_bytes();
            let filled = std::str::from_utf8(&bytes).ok().and_then(|json| zero_values::fill(schema, json));
            parts.headers.remove(header::CONTENT_LENGTH);
            Ok(Response::from_parts(parts, Either::Right(Full::new(filled.map_or(bytes, Bytes::from)))))
        })
    }
}

fn boxed<E: Into<BoxError>>(error: E) -> BoxError {
    error.into()
}

/// The schema of the object at `path`, if the API accepts its conditions without `lastTransitionTime`. Responses of
/// other kinds are not parsed twice.
fn schema_to_fill(path: &str) -> Option<&'static Message> {
    let segments: Vec<&str> = path.split('/').collect();
    let (group, kind, subresource) = match segments.as_slice() {
        ["", "api", "v1", "namespaces", _, "services", _, rest @ ..] => ("", "Service", rest),
        ["", "apis", "networking.k8s.io", "v1", "servicecidrs", _, rest @ ..] => {
            ("networking.k8s.io", "ServiceCIDR", rest)
        }
        _ => return None,
    };
    if !matches!(subresource, [] | ["status"]) {
        return None;
    }
    kinds::by_gvk(group, "v1", kind)?.schema()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{core, networking};
    use kube::Api;

    use super::*;

    #[tokio::test]
    async fn responses_with_a_condition_without_a_time_decode() {
        let service = tower::service_fn(|_: Request<Body>| async {
            let json = br#"{"metadata": {"name": "a"}, "status": {"conditions": [{"type": "A"}]}}"#;
            Ok::<_, BoxError>(Response::new(Full::new(Bytes::from_static(json))))
        });
        let client = kube::Client::new(WithZeroValues(service), "default");

        Api::<core::v1::Service>::namespaced(client.clone(), "default").get("a").await.expect("a Service");
        Api::<networking::v1::ServiceCIDR>::all(client).get_status("a").await.expect("a ServiceCIDR");
    }

    #[test]
    fn responses_that_may_be_streams_are_not_buffered() {
        for path in ["services", "namespaces/a/services", "namespaces/services/pods", "namespaces/a/services/b/proxy"] {
            assert!(schema_to_fill(&format!("/api/v1/{path}")).is_none(), "{path}");
        }
    }
}
