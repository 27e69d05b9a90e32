//! The steps that RPCs share: admission, authorization, quotas, proposals and response encoding.
//! They never call a handler.

pub(super) mod admission;
pub(super) mod api_version;
pub(super) mod budget;
pub(super) mod call_metrics;
pub(super) mod caller;
pub(super) mod divert;
pub(super) mod forward;
pub(crate) mod framing;
pub(super) mod incremental;
pub(super) mod large;
pub(super) mod leader_watch;
pub(super) mod propose;
pub(super) mod quota;
pub(super) mod request_stats;
pub(super) mod required_auth;
pub(super) mod txn_decoding;
pub(super) mod value_check;

use quorate_core::primitives::error::RequestError;
use tonic::{Code, Status};

/// Converts a request error to a gRPC status.
pub(super) fn status(error: &RequestError) -> Status {
    Status::new(Code::from(error.code() as i32), error.message())
}

/// Converts the error of a result to a gRPC status.
pub(super) trait OrStatus<T> {
    fn or_status(self) -> Result<T, Status>;
}

impl<T> OrStatus<T> for Result<T, RequestError> {
    fn or_status(self) -> Result<T, Status> {
        self.map_err(|error| status(&error))
    }
}

/// The error message for when the Raft state machine returns a response whose type does not match
/// the request. Such a response is a bug, but not one that justifies exiting the process.
const MISMATCH: &str = "quorate: internal error: unexpected response type";

pub(super) fn mismatch() -> Status {
    Status::internal(MISMATCH)
}

pub(super) fn mismatch_error() -> RequestError {
    RequestError::Other(MISMATCH.into())
}
