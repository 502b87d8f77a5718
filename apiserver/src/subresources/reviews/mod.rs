//! Virtual resources that are POSTed and returned with a status, but never stored: access reviews, TokenReview and
//! SelfSubjectReview.
//!
//! This implements the [`Virtual`] hook; the handlers decode and encode. It also dispatches TokenRequest, Binding and
//! Eviction to their modules.

mod access;
mod node_tokens;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::StatusCode;
use pintle_api::status::Status;
use pintle_base::{clock, rng};
use serde_json::{Value, json};

use crate::auth::authn::Authenticator;
use crate::auth::authz::{Authorizer, node};
use crate::auth::tokens;
use crate::registry::WeakRegistry;
use crate::storage::lister::{Lister, items, text};
use crate::subresources::{binding, eviction};
use crate::types::{UserInfo, Virtual, VirtualCall};

pub struct VirtualResources {
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) lister: Arc<dyn Lister>,
    pub(crate) registry: WeakRegistry,
}

type Outcome = Result<(StatusCode, Value), Status>;

impl Virtual for VirtualResources {
    fn create(&self, call: VirtualCall) -> BoxFuture<'_, Outcome> {
        Box::pin(self.dispatch(call))
    }
}

impl VirtualResources {
    async fn dispatch(&self, call: VirtualCall) -> Outcome {
        let info = &call.info;
        let created = |object: Value| Ok((StatusCode::CREATED, object));
        match (info.api_group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
            ("authorization.k8s.io", "selfsubjectaccessreviews", "") => {
                created(access::own(&self.authorizer, &call.user, call.body).await?)
            }
            ("authorization.k8s.io", "subjectaccessreviews", "") => {
                created(access::of_subject(&self.authorizer, call.body).await?)
            }
            ("authorization.k8s.io", "localsubjectaccessreviews", "") => {
                created(access::local(&self.authorizer, &info.namespace, call.body).await?)
            }
            ("authorization.k8s.io", "selfsubjectrulesreviews", "") => {
                created(access::rules(&self.authorizer, &call.user, call.body)?)
            }
            ("authentication.k8s.io", "tokenreviews", "") => created(self.token(call.body).await?),
            ("authentication.k8s.io", "selfsubjectreviews", "") => created(own_identity(&call.user, call.body)),
            ("", "serviceaccounts", "token") => created(self.issue(call).await?),
            ("", "pods", "binding") | ("", "bindings", "") => {
                binding::bind(&self.registry.upgrade()?, &*self.lister, call).await
            }
            ("", "pods", "eviction") => eviction::evict(&self.registry.upgrade()?, &*self.lister, call).await,
            (group, resource, _) => Err(Status::method_not_supported(group, resource, &info.verb)),
        }
    }

    async fn token(&self, mut review: Value) -> Result<Value, Status> {
        let token = text(&review, "/spec/token").to_owned();
        if token.is_empty() {
            return Err(Status::bad_request("token is required for TokenReview in authentication"));
        }
        let requested: Vec<String> =
            items(&review, "/spec/audiences").filter_map(Value::as_str).map(str::to_owned).collect();
        let audiences = if requested.is_empty() { &self.authenticator.issuer.audiences } else { &requested };
        let status = match self.authenticator.token(&token, audiences).await {
            Ok(found) => {
                let mut status = json!({ "authenticated": true, "user": identity(&found.user) });
                if !found.audiences.is_empty() {
                    status["audiences"] = found.audiences.into();
                }
                status
            }
            // The message contains no part of the token.
            Err(why) => json!({ "error": why.to_string() }),
        };
        complete(&mut review, status);
        Ok(review)
    }

    async fn issue(&self, call: VirtualCall) -> Result<Value, Status> {
        if let Some(node) = node::node_name(&call.user) {
            node_tokens::restrict(&*self.lister, &self.authorizer, node, &call)?;
        }
        let stamp = tokens::request::Stamp { now: clock::unix_seconds(), token_id: rng::uuid() };
        let info = &call.info;
        tokens::request::issue(&self.authenticator.issuer, &*self.lister, &info.namespace, &info.name, call.body, stamp)
            .await
    }
}

fn own_identity(user: &UserInfo, mut review: Value) -> Value {
    complete(&mut review, json!({ "userInfo": identity(user) }));
    review
}

/// A user as `authentication.k8s.io/v1 UserInfo`.
fn identity(user: &UserInfo) -> Value {
    let mut out = json!({ "username": user.name });
    if !user.uid.is_empty() {
        out["uid"] = user.uid.clone().into();
    }
    if !user.groups.is_empty() {
        out["groups"] = user.groups.clone().into();
    }
    if !user.extra.is_empty() {
        out["extra"] = json!(user.extra);
    }
    out
}

/// Sets the status of a review.
fn complete(review: &mut Value, status: Value) {
    if let Some(object) = review.as_object_mut() {
        object.insert("status".into(), status);
    }
}
