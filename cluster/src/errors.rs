//! The errors of the administration API.

use pintle_api::status::{Reason, Status};

pub fn not_found(message: String) -> Status {
    Status { code: 404, reason: Reason::NotFound, ..Status::bad_request(message) }
}

pub fn conflict(message: String) -> Status {
    Status { code: 409, reason: Reason::Conflict, ..Status::bad_request(message) }
}

pub fn internal(error: anyhow::Error) -> Status {
    Status::internal(format!("{error:#}"))
}

pub fn no_quorum(error: impl std::fmt::Display) -> Status {
    Status::service_unavailable(format!("the servers have no quorum ({error}); see `pintle status`"))
}
