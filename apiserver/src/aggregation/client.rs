//! The aggregator's own requests to an extension API server. As upstream, they use a fully privileged identity.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH};
use http::{Method, StatusCode};

use crate::auth::authn::proxied;
use crate::types::{MASTERS, UserInfo};
use crate::webhook::{BufferedRequest, BufferedResponse, Client, Target};

const USER: &str = "system:kube-aggregator";

/// Sends a GET for `path`, and returns the response with any status.
///
/// # Errors
/// If there is no response.
pub(crate) async fn get(
    webhooks: &Client,
    target: &Target,
    path: &str,
    accept: &'static str,
    known_tag: &str,
    timeout: Duration,
) -> Result<BufferedResponse, String> {
    let mut headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
    let tag: Option<(HeaderName, HeaderValue)> =
        HeaderValue::try_from(known_tag).ok().filter(|tag| !tag.is_empty()).map(|tag| (IF_NONE_MATCH, tag));
    headers.extend(tag);
    let user = UserInfo { name: USER.into(), groups: vec![MASTERS.into()], ..UserInfo::default() };
    proxied::present_user(&mut headers, &user).map_err(|status| status.message)?;
    let request = BufferedRequest { method: Method::GET, path: path.to_owned(), headers, document: Bytes::new() };
    webhooks.send_request(target, &request, timeout).await
}

/// Returns the body of a 200 response.
pub(crate) fn document(response: BufferedResponse) -> Result<Bytes, String> {
    match response.code {
        StatusCode::OK => Ok(response.body),
        code => Err(format!("status {code}")),
    }
}
