//! Why a reconcile did not finish.

/// A reconcile error. All are retried with backoff; the variant decides the log level and what may be assumed.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// The API refused or could not be reached.
    #[error("{what}")]
    Api {
        what: String,
        #[source]
        source: Box<kube::Error>,
    },
    /// The object contradicts itself in a way validation does not catch.
    #[error("{0}")]
    Invalid(String),
}

impl ReconcileError {
    /// True if somebody else wrote the object first: normal, and gone with the next event.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Api { source, .. } if is_conflict(source))
    }

    /// True if the server, or an aggregated server behind it, gave no complete response.
    pub fn is_unanswered(&self) -> bool {
        matches!(self, Self::Api { source, .. } if code(source).is_none_or(|code| matches!(code, 502..=504)))
    }
}

/// For `map_err`: wraps an API error with the action that was tried.
pub fn api(what: impl Into<String>) -> impl FnOnce(kube::Error) -> ReconcileError {
    let what = what.into();
    move |source| ReconcileError::Api { what, source: Box::new(source) }
}

pub fn is_not_found(error: &kube::Error) -> bool {
    code(error) == Some(404)
}

pub fn is_already_exists(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.reason == "AlreadyExists")
}

pub fn is_conflict(error: &kube::Error) -> bool {
    (code(error) == Some(409) && !is_already_exists(error)) || is_recreated(error)
}

/// True if a patch named the UID of an object that has since been replaced by another of the same name.
pub(super) fn is_recreated(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    status.code == 422 && causes.any(|cause| cause.field == "metadata.uid")
}

/// True for the status codes with which admission and validation usually refuse a write.
pub(super) fn is_denied(error: &kube::Error) -> bool {
    matches!(code(error), Some(400 | 403 | 422))
}

/// True if the server definitely rejected the request. After any other error it may have taken effect.
pub(crate) fn is_refused(error: &kube::Error) -> bool {
    code(error).is_some_and(|code| (400..500).contains(&code) && code != 408)
}

/// True if the namespace is being deleted and takes nothing new.
pub(crate) fn is_terminating(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    let causes = status.details.iter().flat_map(|details| &details.causes);
    causes.into_iter().any(|cause| cause.reason == "NamespaceTerminating")
}

/// The server's error message, for Events.
pub(crate) fn message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

fn code(error: &kube::Error) -> Option<u16> {
    match error {
        kube::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_for_recreated_object_is_a_conflict() {
        let invalid = |field: &str| {
            let status =
                serde_json::json!({"code": 422, "reason": "Invalid", "details": {"causes": [{"field": field}]}});
            kube::Error::Api(serde_json::from_value(status).expect("a status"))
        };
        assert!(is_conflict(&invalid("metadata.uid")));
        assert!(!is_conflict(&invalid("spec.replicas")));
    }
}
