//! One gRPC call on an HTTP/2 stream, with grpc-go's status codes for transport errors.

use std::error::Error as _;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream, SendStream};
use prost::Message;
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use quorate_proto::read::{Fields, decode};
use quorate_sim::go_client::retry::Failure;
use tonic::Status;

use super::balancer::Connection;
use super::socket::OpenCall;

/// An open call. Dropping it cancels the call.
#[derive(Debug)]
pub struct Call {
    pub(super) endpoint: usize,
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    body: Option<RecvStream>,
    received: BytesMut,
    _open: OpenCall,
}

impl Call {
    pub(super) fn new(
        connection: &Connection,
        head: ResponseFuture,
        requests: SendStream<Bytes>,
    ) -> Self {
        Self {
            endpoint: connection.endpoint,
            requests,
            head,
            body: None,
            received: BytesMut::new(),
            _open: connection.activity.open_call(),
        }
    }

    /// Sends a message. If the stream has ended, [`Self::receive`] reports why.
    pub fn send(&mut self, message: &impl Message, is_last: bool) {
        let mut frame = vec![0];
        frame.put_u32(message.encoded_len() as u32);
        message.encode(&mut frame).expect("a vector grows");
        let _ = self.requests.send_data(frame.into(), is_last);
    }

    /// Returns the next message, or else the call's final status, which can be `Ok`. Cancel safe.
    pub async fn receive<T: Fields>(&mut self) -> Result<T, Status> {
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let response = (&mut self.head).await.map_err(transport_status)?;
                if let Some(status) = Status::from_header_map(response.headers()) {
                    return Err(status);
                }
                self.body.insert(response.into_body())
            }
        };
        loop {
            if let Some(mut length) = self.received.get(1..FRAME_HEADER_BYTES) {
                let end = FRAME_HEADER_BYTES + length.get_u32() as usize;
                if end <= self.received.len() {
                    let message = self.received.split_to(end).split_off(FRAME_HEADER_BYTES);
                    return decode(message.freeze()).map_err(|it| Status::internal(it.to_string()));
                }
            }
            let Some(data) = body.data().await.transpose().map_err(transport_status)? else {
                let trailers = body.trailers().await.map_err(transport_status)?;
                let status = trailers.as_ref().and_then(Status::from_header_map);
                return Err(status.unwrap_or_else(|| Status::internal("the status is missing")));
            };
            // This fails only on a closed stream, which needs no window.
            let _ = body.flow_control().release_capacity(data.len());
            self.received.extend_from_slice(&data);
        }
    }
}

/// Returns `status` in the form that the client's retry rules take.
pub fn failure(status: &Status) -> Failure<'_> {
    Failure {
        code: status.code() as u8,
        message: status.message(),
    }
}

/// Returns whether the call failed because its connection did.
pub fn is_disconnect(status: &Status) -> bool {
    cause(status).is_some_and(|it| !it.is_reset())
}

/// Returns whether HTTP/2 guarantees that the server has ignored the call.
pub(super) fn is_unprocessed(status: &Status) -> bool {
    cause(status).is_some_and(|it| {
        it.is_remote() && (it.is_go_away() || it.reason() == Some(Reason::REFUSED_STREAM))
    })
}

fn cause(status: &Status) -> Option<&h2::Error> {
    status.source()?.downcast_ref()
}

fn transport_status(error: h2::Error) -> Status {
    let mut status = match error.reason().filter(|_| error.is_reset()) {
        None | Some(Reason::REFUSED_STREAM) => Status::unavailable(error.to_string()),
        Some(Reason::CANCEL) => Status::cancelled(error.to_string()),
        Some(_) => Status::internal(error.to_string()),
    };
    status.set_source(Arc::new(error));
    status
}
