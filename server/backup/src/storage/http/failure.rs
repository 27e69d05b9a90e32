//! Failed requests, classified as transient (worth a retry) or permanent.

use std::fmt::Display;
use std::time::Duration;

use http::StatusCode;

/// Error codes of S3 and STS that are transient although they come with a 4xx status. STS returns
/// `InvalidIdentityToken` for a valid token if it cannot fetch the identity provider's keys.
const TRANSIENT_CODES: [&str; 17] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "IncompleteBody",
    "InvalidIdentityToken",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
];

/// S3 can report an error in the body of a 200 response. Such an error is treated as transient
/// unless its code is in this list.
const PERMANENT_CODES: [&str; 6] = [
    "AccessDenied",
    "EntityTooSmall",
    "InvalidPart",
    "InvalidPartOrder",
    "NoSuchBucket",
    "NoSuchUpload",
];

/// The error from one attempt at an HTTP request.
#[derive(Clone, Debug)]
pub(in crate::storage) struct Failure {
    pub(in crate::storage) is_transient: bool,
    /// The server's error code, such as `NoSuchKey`; empty if it sent none.
    pub(in crate::storage) code: String,
    pub(in crate::storage) message: String,
    /// How long the attempt made progress with sending its body.
    pub(in crate::storage) upload_time: Duration,
}

impl Failure {
    pub(in crate::storage) fn transient(message: impl Display) -> Self {
        Self {
            is_transient: true,
            ..Self::permanent(message)
        }
    }

    pub(in crate::storage) fn permanent(message: impl Display) -> Self {
        Self {
            is_transient: false,
            code: String::new(),
            message: message.to_string(),
            upload_time: Duration::ZERO,
        }
    }

    /// Classifies an error response. The status can be 200, because `CompleteMultipartUpload` sends
    /// its status before it knows the outcome.
    pub(in crate::storage) fn from_response(status: StatusCode, body: &str) -> Self {
        let code = xml_text(body, "Code").unwrap_or_default();
        let is_transient = match status.as_u16() {
            200..300 => !PERMANENT_CODES.contains(&code.as_str()),
            501 | 505 => false,
            408 | 429 | 500.. => true,
            _ => TRANSIENT_CODES.contains(&code.as_str()),
        };
        let message = match xml_text(body, "Message") {
            Some(message) if !code.is_empty() => format!("{status}: {code}: {message}"),
            _ => format!("{status}: {}", body.chars().take(200).collect::<String>()),
        };
        Self {
            is_transient,
            code,
            message,
            upload_time: Duration::ZERO,
        }
    }

    /// Classifies a successful response whose body is not the expected XML document.
    pub(in crate::storage) fn from_invalid_document(body: &str, problem: impl Display) -> Self {
        if body.contains("<Error") {
            Self::from_response(StatusCode::OK, body)
        } else if body.to_ascii_lowercase().contains("<html") {
            Self::permanent("the server sent a web page: check the endpoint URL and its port")
        } else {
            Self::transient(format!("truncated or malformed response: {problem}"))
        }
    }

    /// Prefixes the error message with `context`.
    pub(in crate::storage) fn context(mut self, context: impl Display) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }
}

/// Returns the unescaped text of the first XML element called `name`.
pub(in crate::storage) fn xml_text(document: &str, name: &str) -> Option<String> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&apos;", "'"),
        ("&amp;", "&"),
    ];
    let unescape = |text: String, (entity, character)| text.replace(entity, character);
    Some(entities.into_iter().fold(text.trim().to_owned(), unescape))
}
