//! A short-lived extra watch on a watcher's stream.
//!
//! It covers what a watcher's main watches do not: cancellation, a watch ID that the member
//! assigns, and the `NOPUT` filter. Creating and canceling it must not disturb the main watches.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event;

use crate::engine::check::Facts;
use crate::engine::check::ledger::Ledger;
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;

/// A watch for the deletions of all keys, from the revision at which it is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SideWatch {
    #[default]
    Absent,
    /// The create request has no response yet.
    Creating,
    Open {
        id: i64,
        /// The next revision whose deletions are due.
        next: i64,
        is_canceling: bool,
    },
}

impl SideWatch {
    /// Returns the request that creates or cancels the watch, or `None` if one is in flight.
    pub(super) fn toggle(&mut self) -> Option<pb::WatchRequest> {
        let request = match self {
            Self::Absent => {
                *self = Self::Creating;
                RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key: Bytes::from_static(b"\0"),
                    range_end: Bytes::from_static(b"\0"),
                    filters: vec![FilterType::Noput as i32],
                    ..pb::WatchCreateRequest::default()
                })
            }
            Self::Open {
                id, is_canceling, ..
            } if !*is_canceling => {
                *is_canceling = true;
                RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: *id })
            }
            _ => return None,
        };
        let request_union = Some(request);
        Some(pb::WatchRequest { request_union })
    }

    /// Checks `response` if it belongs to this watch, and returns whether it does. The caller must
    /// not pass the responses of its main watches.
    pub(super) fn on_response(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        response: &pb::WatchResponse,
    ) -> Checked<bool> {
        match self {
            Self::Creating if response.created => {
                *self = Self::Open {
                    id: response.watch_id,
                    next: response.header.map_or(0, |header| header.revision) + 1,
                    is_canceling: false,
                };
            }
            Self::Open {
                id,
                next,
                is_canceling,
            } if *id == response.watch_id => {
                check_deletions(facts, ledger, next, &response.events)?;
                // A watch that was canceled as compacted keeps its ID until the client cancels it.
                if response.canceled && response.compact_revision == 0 {
                    facts.check(Symptom::SpuriousCancellation, *is_canceling, || {
                        format!("watch {id} was canceled without a request")
                    })?;
                    *self = Self::Absent;
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// Checks that `events` are exactly the deletions from revision `next` on, and advances `next`.
fn check_deletions(
    facts: &mut Facts,
    ledger: &Ledger,
    next: &mut i64,
    events: &[Event],
) -> Checked {
    let found: Vec<_> = events.iter().filter_map(|it| it.kv.as_ref()).collect();
    let Some(last) = found.last().map(|kv| kv.mod_revision) else {
        return Ok(());
    };
    let changes = ledger.model().changes_from(*next).iter();
    let due = changes.take_while(|it| it.kv.mod_revision <= last);
    let expected: Vec<_> = due.filter(|it| it.deleted).map(|it| &it.kv).collect();
    // Compaction drops a deletion if the same transaction wrote the key again.
    let is_right = match *next <= ledger.model().compacted() {
        true => found.iter().all(|kv| expected.contains(kv)),
        false => found == expected,
    };
    facts.check("watch.delivery", is_right, || {
        let (found, expected) = (found.len(), expected.len());
        format!(
            "a watch for deletions received the wrong events in revisions {next} to {last}: \
             {found} events for {expected} deletions"
        )
    })?;
    *next = last + 1;
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;
    use crate::oracle::model::Model;

    #[test]
    fn wrong_event_and_unrequested_cancel_are_violations() {
        let ledger = Ledger::new(Model::new(1));
        let receive = |watch: &mut SideWatch, fill: fn(&mut pb::WatchResponse)| {
            let mut response = pb::WatchResponse::default();
            fill(&mut response);
            watch
                .on_response(&mut Facts::new(), &ledger, &response)
                .ok()
        };
        let watch = &mut SideWatch::default();
        assert!(watch.toggle().is_some() && watch.toggle().is_none());
        assert_eq!(receive(watch, |it| it.created = true), Some(true));
        let add_event = |it: &mut pb::WatchResponse| {
            let kv = Some(KeyValue::default());
            it.events.push(Event {
                kv,
                ..Event::default()
            });
        };
        assert_eq!(receive(watch, add_event), None);
        assert_eq!(receive(watch, |it| it.canceled = true), None);
        assert!(watch.toggle().is_some());
        assert_eq!(receive(watch, |it| it.canceled = true), Some(true));
        assert_eq!(receive(watch, add_event), Some(false), "the watch is gone");
    }
}
