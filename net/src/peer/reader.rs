//! Stream reader: dials a peer, decodes its Raft messages, and reconnects with exponential backoff.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Frame, Incoming};
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::Message;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use super::client::{CallError, collect, request};
use super::codec::{Decoder, Stream};
use super::endpoint::Endpoint;
use super::identity::{Refusal, X_RAFT_TO, hex};
use super::limits::{
    FIRST_REDIAL_INTERVAL, IO_TIMEOUT, READ_BATCH_BYTES, REDIAL_INTERVAL, RESPONSE_BYTES_MAX,
};
use super::picker::EndpointPicker;
use super::send_queue::SendQueue;
use super::status::Status;
use super::transport::{PeerEvent, Shared};
use crate::rt::tunable;

/// After a stream breaks, this many failed dials report the peer as down. One would not be enough:
/// the node may handle the peer's last messages after the first report.
const DOWN_REPORTS: u32 = 4;

/// A task that keeps one inbound stream from one peer open.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peer: MemberId,
    pub(crate) stream: Stream,
    pub(crate) picker: Arc<EndpointPicker>,
    pub(crate) status: Arc<Status>,
    /// The queue of the same stream in the other direction, which the peer dials.
    pub(crate) outbound: Arc<SendQueue>,
}

impl Reader {
    /// Dials, reads until the stream breaks, and dials again.
    pub(crate) async fn run(self) {
        let peer = format!("{:x}", self.peer.0);
        let mut last_error = String::new();
        let (mut intervals, mut down_reports) = (redial_intervals(), 0);
        loop {
            let dialed = Instant::now();
            let reason = match self.dial().await {
                Ok(body) => {
                    info!(
                        "stream-reader-type" = self.stream.name(),
                        "remote-peer-id" = peer,
                        "established TCP streaming connection with remote peer"
                    );
                    last_error.clear();
                    self.status.activate();
                    let reason = self.read(body).await;
                    down_reports = DOWN_REPORTS;
                    if dialed.elapsed() >= REDIAL_INTERVAL {
                        intervals = redial_intervals();
                    }
                    warn!(
                        "stream-reader-type" = self.stream.name(),
                        "remote-peer-id" = peer,
                        error = reason,
                        "lost TCP streaming connection with remote peer"
                    );
                    self.status
                        .received_failures
                        .fetch_add(1, Ordering::Relaxed);
                    reason
                }
                Err(error) => {
                    // A peer whose own connection is still open is alive, whatever has happened
                    // to its listener or to a proxy in front of it.
                    if down_reports > 0
                        && !self.outbound.is_attached()
                        && matches!(error, CallError::Unreachable(_))
                        && let Some(on_peer_down) = self.shared.on_peer_down.get()
                    {
                        down_reports -= 1;
                        on_peer_down(self.peer);
                    }
                    let reason = error.to_string();
                    // While a peer is down, dialing fails ten times per second, so log only when
                    // the error changes.
                    if reason != last_error {
                        self.log_dial_error(&error);
                        last_error.clone_from(&reason);
                    }
                    reason
                }
            };
            self.status.deactivate(self.stream.name(), &reason);
            sleep_until(dialed + intervals.next().unwrap_or(REDIAL_INTERVAL)).await;
        }
    }

    /// Logs a failed dial. A cluster ID mismatch uses etcd's log message, because scripts search
    /// for it.
    fn log_dial_error(&self, error: &CallError) {
        let (peer, stream) = (format!("{:x}", self.peer.0), self.stream.name());
        if error.is_from_other_cluster() {
            warn!(
                "remote-peer-id" = peer,
                error = %Refusal::ClusterIdMismatch,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            );
        } else {
            warn!(peer, stream, reason = %error, "failed to dial peer");
        }
    }

    async fn dial(&self) -> Result<Incoming, CallError> {
        let endpoint = self
            .picker
            .pick()
            .ok_or_else(|| CallError::Unreachable("no peer URL".to_owned()))?;
        let result = self.open(&endpoint).await;
        if let Err(error) = &result {
            self.picker.mark_unreachable(&endpoint);
            if error.is_removal() {
                self.shared
                    .deliver(vec![PeerEvent::Removed { by: self.peer }]);
            }
        }
        result
    }

    async fn open(&self, endpoint: &Endpoint) -> Result<Incoming, CallError> {
        let (stream, local) = (self.stream.name(), self.shared.identity.member.0);
        let uri = endpoint.uri(&format!("/raft/stream/{stream}/{local:x}"));
        let mut headers = self.shared.headers.clone();
        headers.insert(&X_RAFT_TO, hex(self.peer.0));
        let request = request(Method::GET, uri, headers, Full::default());

        let pending_response = timeout(
            self.shared.config.dial_timeout + IO_TIMEOUT,
            self.shared.stream_client.request(request),
        );
        let response = pending_response
            .await
            .map_err(|_| CallError::timed_out())?
            .map_err(CallError::unreachable)?;
        if response.status() == StatusCode::OK {
            self.shared
                .report_legacy_peer(self.peer, response.headers());
            return Ok(response.into_body());
        }
        let status = response.status();
        let text = collect(response.into_body(), RESPONSE_BYTES_MAX)
            .await
            .unwrap_or_default();
        Err(CallError::Refused {
            status,
            text: String::from_utf8_lossy(&text).trim_end().to_owned(),
        })
    }

    /// Delivers incoming messages until the stream breaks, and returns the reason.
    async fn read(&self, mut body: Incoming) -> String {
        let mut decoder = Decoder::new(self.stream, self.shared.identity.member, self.peer);
        let mut buffer = BytesMut::new();
        loop {
            let end = self.fill(&mut body, &mut buffer).await.err();
            let mut messages = Vec::new();
            let decoded = decoder.decode(&mut buffer, &mut messages);
            self.deliver(messages);
            match (decoded, end) {
                (Err(error), _) => return error.to_string(),
                (Ok(()), Some(end)) => return end,
                (Ok(()), None) => {}
            }
        }
    }

    /// Waits for data, then appends everything that is ready to `buffer`, up to about
    /// `READ_BATCH_BYTES`.
    async fn fill(&self, body: &mut Incoming, buffer: &mut BytesMut) -> Result<(), String> {
        let before = buffer.len();
        let read_timeout = self.shared.config.read_timeout;
        let Ok(mut next) = timeout(read_timeout, body.frame()).await else {
            self.on_timeout(read_timeout);
            return Err("timed out waiting for a heartbeat from the peer".to_owned());
        };
        if matches!(next, Some(Ok(_))) {
            self.status.record_contact(Instant::now());
        }
        loop {
            let frame: Frame<Bytes> = match next {
                None => return Err("the peer closed the stream".to_owned()),
                Some(frame) => frame.map_err(|error| error.to_string())?,
            };
            if let Some(bytes) = frame.data_ref() {
                buffer.extend_from_slice(bytes);
                self.status
                    .received_bytes
                    .fetch_add(bytes.len() as u64, Ordering::Relaxed);
            }
            if buffer.len() - before >= tunable("peer read", READ_BATCH_BYTES, 1) {
                return Ok(());
            }
            match body.frame().now_or_never() {
                Some(more) => next = more,
                None => return Ok(()),
            }
        }
    }

    /// Closes the stream that forwards proposals, if the peer was cut off. The peer has probably
    /// given up on it too, and its FIN is lost. If the inbound stream returned first, the proposals
    /// that wait for a leader would vanish in the outbound one.
    ///
    /// Closing more does harm. On a link that loses only large packets, TLS cannot open a working
    /// stream again. And an idle append stream times out earlier, so a leader would reach its
    /// follower by POST before that follower has closed its own stream.
    fn on_timeout(&self, read_timeout: Duration) {
        let was_reachable = self.status.contact_duration(Instant::now()) >= read_timeout;
        if self.stream == Stream::Message && !was_reachable {
            self.outbound.close_if_older_than(read_timeout);
        }
    }

    fn deliver(&self, messages: Vec<Message>) {
        let accepted = messages
            .into_iter()
            .filter(|message| self.shared.is_recipient(message));
        self.shared.deliver(
            accepted
                .map(|message| PeerEvent::Received {
                    from: MemberId(message.from),
                    message,
                })
                .collect(),
        );
    }
}

/// Returns the infinite sequence of intervals between dial attempts: exponential backoff with a
/// cap.
fn redial_intervals() -> impl Iterator<Item = Duration> {
    let next = |last: &Duration| Some((*last * 2).min(REDIAL_INTERVAL));
    std::iter::successors(Some(FIRST_REDIAL_INTERVAL), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redial_interval_backs_off_exponentially() {
        let intervals = redial_intervals().map(|interval| interval.as_millis());
        assert!(intervals.take(7).eq([5, 10, 20, 40, 80, 100, 100]));
    }
}
