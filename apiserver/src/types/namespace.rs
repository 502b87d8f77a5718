//! The namespace of a request's body.

use pintle_api::status::Status;

/// Refuses a body that names another namespace than the request's path. It may name none.
pub(crate) fn check_namespace(in_body: &str, in_path: &str) -> Result<(), Status> {
    if in_body.is_empty() || in_body == in_path {
        return Ok(());
    }
    Err(Status::bad_request("the namespace of the provided object does not match the namespace sent on the request"))
}
