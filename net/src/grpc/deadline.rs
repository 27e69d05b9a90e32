//! Server-side call deadlines, from the `grpc-timeout` request header.
//!
//! Most clients cancel a call at its deadline, but the server cannot rely on that. For example, if
//! a client hangs during a `Lock` call, the call would stay in the lock's wait queue and eventually
//! acquire the lock.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use hyper::body::{Body as HttpBody, Frame};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;
use tonic::body::Body;

use super::metadata;

/// Name of the request header that carries a call's timeout.
pub const HEADER: &str = "grpc-timeout";

/// Maximum number of digits in a `grpc-timeout` value, according to the gRPC protocol.
const DIGITS_MAX: usize = 8;

/// A timeout longer than this is treated as no timeout, so that computing the deadline cannot
/// overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The time at which a call is abandoned. The default is never.
#[derive(Debug, Default)]
pub struct Deadline {
    at: Option<Instant>,
    /// The timer that fires at the deadline. It is created when the deadline is first polled, so a
    /// call that completes without waiting never allocates a timer.
    timer: Option<Pin<Box<Sleep>>>,
}

/// A `grpc-timeout` value that the protocol does not allow.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "malformed grpc-timeout: {0:?}; expected up to {DIGITS_MAX} digits and one of the units H, M, S, m, u, n"
)]
pub struct MalformedTimeout(String);

impl Deadline {
    /// Returns the deadline of a gRPC call that arrives now, based on its `grpc-timeout` header.
    ///
    /// # Errors
    /// Fails if the `grpc-timeout` header is present but malformed.
    pub fn of_call(headers: &HeaderMap) -> Result<Self, MalformedTimeout> {
        let Some(value) = metadata::find(headers, HEADER) else {
            return Ok(Self::default());
        };
        let text = value.to_str().ok().filter(|text| {
            text.len() <= DIGITS_MAX + 1 && text.starts_with(|it: char| it.is_ascii_digit())
        });
        text.and_then(parse)
            .map(Self::after)
            .ok_or_else(|| MalformedTimeout(String::from_utf8_lossy(value.as_bytes()).into()))
    }

    /// Returns the deadline that is `timeout` from now. If `timeout` exceeds `TIMEOUT_MAX`, the
    /// deadline never expires.
    pub fn after(timeout: Duration) -> Self {
        Self {
            at: (timeout <= TIMEOUT_MAX).then(|| Instant::now() + timeout),
            timer: None,
        }
    }

    /// Returns whether the deadline has passed, in which case the call must not be started.
    pub fn has_passed(&self) -> bool {
        self.at.is_some_and(|at| at <= Instant::now())
    }

    /// Returns `Poll::Ready` once the deadline has passed.
    pub fn poll_passed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.at else {
            return Poll::Pending;
        };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
        timer.as_mut().poll(context)
    }

    /// Runs `call` under this deadline. If the deadline passes first, cancels the call and sends
    /// the client the `DEADLINE_EXCEEDED` status from [`exceeded`]. Canceling drops the call's
    /// future, or ends its response stream if the response has already started.
    pub async fn limit_call<F>(mut self, call: impl FnOnce() -> F) -> Response<Body>
    where
        F: Future<Output = Response<Body>>,
    {
        if self.has_passed() {
            return exceeded().into_http();
        }
        let mut call = pin!(call());
        poll_fn(|context| match call.as_mut().poll(context) {
            Poll::Ready(response) => Poll::Ready(response.map(|body| self.limit_body(body))),
            Poll::Pending => self.poll_passed(context).map(|()| exceeded().into_http()),
        })
        .await
    }

    /// Ends a response stream at the deadline, with [`exceeded`] in its trailers.
    pub fn limit_body(&self, body: Body) -> Body {
        if self.at.is_none() || body.is_end_stream() {
            return body;
        }
        let deadline = Self {
            at: self.at,
            timer: None,
        };
        Body::new(DeadlineBody { body, deadline })
    }
}

impl MalformedTimeout {
    /// Converts this error to the response that grpc-go sends for a malformed timeout.
    pub fn into_response(self) -> Response<Body> {
        let mut response = Status::internal(self.to_string()).into_http();
        *response.status_mut() = StatusCode::BAD_REQUEST;
        response
    }
}

/// The status of a call whose deadline has passed, with Go's message.
pub fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Parses a gRPC timeout: an unsigned integer followed by a unit, such as `500m` for half a second.
/// The integer can have any number of digits, but must fit in a `u64`.
pub fn parse(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

/// A response body with a deadline.
struct DeadlineBody {
    body: Body,
    deadline: Deadline,
}

impl HttpBody for DeadlineBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // Check the deadline first. Otherwise a stream that always has data would never time out.
        let polled = if self.deadline.poll_passed(context).is_ready() {
            let mut trailers = HeaderMap::new();
            let added = exceeded().add_header(&mut trailers);
            Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
        } else {
            Pin::new(&mut self.body).poll_frame(context)
        };
        if matches!(&polled, Poll::Ready(Some(Ok(frame))) if frame.is_trailers()) {
            self.body = Body::empty();
            self.deadline = Deadline::default();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deadline(value: &[u8]) -> Result<Deadline, MalformedTimeout> {
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, value.try_into().unwrap());
        Deadline::of_call(&headers)
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_call_ends_after_its_timeout_in_any_unit() {
        for (value, seconds) in [
            ("2H", 7200),
            ("2M", 120),
            ("02S", 2),
            ("2000m", 2),
            ("2000000u", 2),
            ("0n", 0),
        ] {
            let started = Instant::now();
            let deadline = deadline(value.as_bytes()).unwrap();
            let response = deadline.limit_call(std::future::pending).await;
            assert_eq!(response.headers()["grpc-status"], "4", "{value}");
            assert_eq!(started.elapsed().as_secs(), seconds, "{value}");
        }
        assert_eq!(parse("7n"), Some(Duration::from_nanos(7)));
        assert!(deadline(b"99999999H").unwrap().at.is_none());
    }

    #[test]
    fn malformed_timeouts_are_rejected() {
        for value in ["", "1", "S", "5s", "1.5S", "-1S", "+5S", "123456789S", "1é"] {
            assert!(deadline(value.as_bytes()).is_err(), "{value}");
        }
    }
}
