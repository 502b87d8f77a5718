//! Whether a peer responds, and which changes of that are worth a log line.

/// Distinct causes that are logged during one outage. A cause can contain a port number, and then never repeats.
const CAUSES_LOGGED: usize = 4;

/// The result of the latest probe of one peer.
#[derive(Debug, Default)]
pub(super) enum Reachability {
    #[default]
    Unknown,
    Reachable,
    Unreachable {
        cause: String,
        logged: Vec<String>,
    },
}

impl Reachability {
    /// Records a response. Returns whether the state has changed.
    pub fn record_response(&mut self) -> bool {
        !matches!(std::mem::replace(self, Self::Reachable), Self::Reachable)
    }

    /// Records a failure. Returns whether its cause is new in this outage.
    pub fn record_failure(&mut self, cause: &str) -> bool {
        let mut logged = match std::mem::take(self) {
            Self::Unreachable { logged, .. } => logged,
            Self::Unknown | Self::Reachable => Vec::new(),
        };
        let is_new = logged.len() < CAUSES_LOGGED && !logged.iter().any(|earlier| earlier == cause);
        if is_new {
            logged.push(cause.to_owned());
        }
        *self = Self::Unreachable { cause: cause.to_owned(), logged };
        is_new
    }

    pub fn problem(&self) -> Option<&str> {
        match self {
            Self::Unreachable { cause, .. } => Some(cause),
            Self::Unknown | Self::Reachable => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let mut peer = Reachability::default();
        assert_eq!([peer.record_response(), peer.record_response()], [true, false]);

        let reported = ["timeout", "timeout", "refused", "timeout"].map(|cause| peer.record_failure(cause));
        assert_eq!(reported, [true, false, true, false]);
        assert_eq!(peer.problem(), Some("timeout"));

        assert!(peer.record_response() && peer.problem().is_none());
        assert!(peer.record_failure("timeout"), "another outage");
    }
}
