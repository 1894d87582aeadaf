//! A failed request, as a Docker client sees it.

use skep_base::types::Code;
use skep_transport::client::ClientError;

pub type Result<T> = std::result::Result<T, ApiError>;

/// Clients branch on the status and print the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    pub status: u16,
    pub message: String,
}

impl ApiError {
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    /// The manager's answer was of another kind than the request demands.
    pub fn unexpected() -> Self {
        Self::new(500, "the manager sent an unexpected answer")
    }

    /// Puts the name of the enclosing field before the message.
    pub fn within(self, field: &str) -> Self {
        Self { message: format!("{field}: {}", self.message), ..self }
    }

    pub fn is_not_found(&self) -> bool {
        self.status == 404
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        let in_doubt = matches!(error, ClientError::OutcomeUnknown { .. });
        let failure = error.into_status();
        let status = match failure.code {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::AlreadyExists => 409,
            // Docker answers "update out of sequence" with 500.
            Code::Aborted | Code::Unknown | Code::Internal => 500,
            Code::Unimplemented => 501,
            Code::Unavailable | Code::ResourceExhausted => 503,
            Code::DeadlineExceeded => 504,
        };
        let message = match failure.hint.as_str() {
            _ if in_doubt => format!("the change may have been made: {}", failure.message),
            hint if hint.is_empty() || status == 404 => failure.message,
            hint => format!("{}\nhint: {hint}", failure.message),
        };
        Self { status, message }
    }
}

/// Refuses a value that skep cannot store.
pub fn refuse_if(is_set: bool, field: &str, why: &str) -> Result<()> {
    if is_set { Err(ApiError::invalid(format!("{field} is not supported: {why}"))) } else { Ok(()) }
}
