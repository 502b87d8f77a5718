//! The error of every operation.

use std::io;

/// A failed operation. Its message names the operation, with the kernel's explanation if there is one; its source is
/// the errno.
#[derive(Debug, thiserror::Error)]
#[error("{operation}{}", explanation.as_ref().map(|text| format!(" ({text})")).unwrap_or_default())]
pub struct Error {
    operation: String,
    explanation: Option<String>,
    source: io::Error,
}

impl Error {
    /// Returns the errno. There is none after a timeout, when the operation may still take effect.
    pub fn errno(&self) -> Option<i32> {
        self.source.raw_os_error()
    }

    /// Whether the interface does not exist.
    pub fn is_missing_interface(&self) -> bool {
        self.errno() == Some(libc::ENODEV)
    }

    /// Whether the kernel lacks the feature altogether, for example IPv6.
    pub fn is_unsupported(&self) -> bool {
        matches!(self.errno(), Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT))
    }
}

/// The cause of an [`Error`].
pub(crate) struct Failure {
    pub source: io::Error,
    /// The text of an extended acknowledgement.
    pub explanation: Option<String>,
}

impl Failure {
    pub(crate) fn is(&self, errno: i32) -> bool {
        self.source.raw_os_error() == Some(errno)
    }

    pub(crate) fn during(self, operation: String) -> Error {
        Error { operation, explanation: self.explanation, source: self.source }
    }
}

impl From<io::Error> for Failure {
    fn from(source: io::Error) -> Self {
        Self { source, explanation: None }
    }
}

impl From<netlink_packet_core::DecodeError> for Failure {
    fn from(error: netlink_packet_core::DecodeError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error.to_string()).into()
    }
}
