//! Reports a connection that has reached `--max-concurrent-streams`. Its client queues all further
//! calls without an error, so the member would otherwise look healthy.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use quorate_net::rejections::ConnectionLog;

use crate::state::ServerState;

/// Counts one connection in the member's vitals while that connection is at the limit.
pub(super) struct StreamLimit<'a> {
    state: &'a ServerState,
    /// `None` once the limit has been logged for this connection.
    log: Option<ConnectionLog>,
    is_reached: bool,
}

impl<'a> StreamLimit<'a> {
    pub(super) fn new(state: &'a ServerState, log: ConnectionLog) -> Self {
        Self {
            state,
            log: Some(log),
            is_reached: false,
        }
    }

    pub(super) fn update(&mut self, open_streams: usize) {
        let Some(limit) = self.state.limits.streams_max() else {
            return;
        };
        let is_reached = open_streams >= limit as usize;
        let connections = &self.state.vitals.connections_at_stream_limit;
        match (mem::replace(&mut self.is_reached, is_reached), is_reached) {
            (false, true) => _ = connections.fetch_add(1, Relaxed),
            (true, false) => _ = connections.fetch_sub(1, Relaxed),
            _ => {}
        }
        if let Some(log) = self.log.take_if(|_| is_reached) {
            log.on_stream_limit(limit);
        }
    }
}

impl Drop for StreamLimit<'_> {
    fn drop(&mut self) {
        self.update(0);
    }
}
