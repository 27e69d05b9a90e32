//! An event loop that serves a watch stream with the server's `Watches` and `Mailbox`, and the
//! checker for the stream's responses.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use quorate_core::store::mvcc::View;
use quorate_core::store::watch::{HubConfig, NO_WATCH};
use quorate_core::testing::Random;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::event::EventType;
use quorate_sim_threads::random::fork;
use quorate_sim_threads::scheduler::{exercises, fail, spawn, yield_now};

use super::oracle::{Oracle, expect_equal};
use crate::clock::Clock;
use crate::mailbox::{Delivery, Mailbox};
use crate::model::{Change, in_range};
use crate::sync::block_on;
use crate::watches::Watches;

/// The client of the stream.
pub(super) struct Client {
    oracle: Rc<Oracle>,
    random: Random,
    watches: BTreeMap<i64, Watch>,
    watches_max: usize,
    /// The number of watches created so far, which is also the newest one's ID.
    created: i64,
}

struct Watch {
    request: pb::WatchCreateRequest,
    /// The first revision that has not been delivered, or `None` until the watch is confirmed.
    next: Option<i64>,
    /// The store's revision was at least this when the watch was requested.
    requested_at: i64,
    /// Whether the client has sent a cancel request, after which the server may drop events.
    is_canceling: bool,
}

/// Starts the event loop and its client in most runs, and returns the client.
pub(super) fn start(
    oracle: &Rc<Oracle>,
    view: &View,
    mailbox: &Arc<Mailbox>,
    mut random: Random,
) -> Option<Rc<RefCell<Client>>> {
    if random.below(3) == 0 || !exercises("watches") {
        return None;
    }
    let config = HubConfig {
        response_bytes_max: 256 << random.below(8),
        progress_interval: Duration::from_secs(600),
        seed: 0,
    };
    let watches = Watches::new(
        config,
        Clock,
        view.clone(),
        Arc::default(),
        Arc::clone(mailbox),
    );
    let client = Rc::new(RefCell::new(Client {
        oracle: Rc::clone(oracle),
        random: fork(&mut random),
        watches: BTreeMap::new(),
        watches_max: 1 << random.below(4),
        created: 0,
    }));
    let has_request = Rc::new(Cell::new(false));
    let shared = (
        Arc::clone(mailbox),
        Rc::clone(&client),
        Rc::clone(&has_request),
    );
    spawn("event loop", move || {
        serve(watches, &shared.0, &shared.1, &shared.2)
    });
    let (oracle, mailbox) = (Rc::clone(oracle), Arc::clone(mailbox));
    let flushes_max = 2 << random.below(6);
    spawn("watch client", move || {
        while !oracle.is_done.get() {
            oracle.wait_for_flushes(1 + random.below(flushes_max));
            has_request.set(!oracle.is_done.get());
            if has_request.get() {
                mailbox.schedule();
            }
        }
    });
    Some(client)
}

/// The part of the server's event loop that drives the watches.
fn serve(
    mut watches: Watches,
    mailbox: &Mailbox,
    client: &RefCell<Client>,
    has_request: &Cell<bool>,
) {
    let (stream, mut delivery, mut wakers) = (watches.open(), Delivery::default(), Vec::new());
    let mut is_ready = false;
    loop {
        yield_now();
        if !is_ready && watches.deadline() > Clock.now() {
            block_on(mailbox.wait());
        }
        mailbox.take(&mut delivery);
        if delivery.stopped {
            return;
        }
        watches.tick(delivery.store_advanced, &mut wakers);
        is_ready |= wakers.drain(..).count() > 0;
        if has_request.take() {
            let request_union = Some(client.borrow_mut().request());
            watches.handle(stream, pb::WatchRequest { request_union });
            is_ready = true;
        }
        if is_ready {
            yield_now();
            match watches.next(stream, Waker::noop()).map(|it| it.response) {
                Some(response) => client.borrow_mut().check(&response),
                None => is_ready = false,
            }
        }
    }
}

impl Client {
    fn request(&mut self) -> RequestUnion {
        let state = self.oracle.oldest();
        let is_full = self.watches.len() >= self.watches_max;
        match (self.random.below(5), self.watches.iter_mut().next()) {
            (1, Some(_)) => RequestUnion::ProgressRequest(pb::WatchProgressRequest {}),
            (kind, Some((&watch_id, watch))) if kind == 0 || is_full => {
                watch.is_canceling = true;
                RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })
            }
            _ => {
                self.created += 1;
                let (key, range_end) = self.oracle.script.keys.range(&mut self.random);
                let oldest = state.compacted.max(1);
                let starts = [0, 0, oldest, oldest, state.revision];
                let request = pb::WatchCreateRequest {
                    key,
                    range_end,
                    watch_id: self.created,
                    start_revision: starts[self.random.below(starts.len())],
                    prev_kv: self.random.below(2) == 0,
                    ..Default::default()
                };
                let watch = Watch {
                    request: request.clone(),
                    next: None,
                    requested_at: state.revision,
                    is_canceling: false,
                };
                self.watches.insert(self.created, watch);
                RequestUnion::CreateRequest(request)
            }
        }
    }

    fn check(&mut self, response: &pb::WatchResponse) {
        let (id, oracle) = (response.watch_id, &*self.oracle);
        let revision = response.header.map_or(0, |header| header.revision);
        if id == NO_WATCH {
            for watch in self.watches.values().filter(|it| !it.is_canceling) {
                if let Some(change) = watch.owed(oracle, revision).next() {
                    let evidence = format!("progress to revision {revision} came before {change}");
                    fail("Missed watch event", evidence);
                }
            }
            return;
        }
        let Some(watch) = self.watches.get_mut(&id) else {
            // The client's cancel request can cross a cancellation by the server.
            return assert!(
                response.canceled,
                "watch {id} responded after its cancellation"
            );
        };
        if response.created {
            if !(watch.requested_at..=oracle.newest().revision).contains(&revision) {
                let evidence = format!(
                    "watch {id} was requested at revision {}, but created at {revision}",
                    watch.requested_at
                );
                fail("Stale read", evidence);
            }
            let start = watch.request.start_revision;
            watch.next = Some(if start == 0 { revision + 1 } else { start });
        } else if response.canceled {
            let (compacted, next) = (response.compact_revision, watch.next.unwrap_or(0));
            if compacted != 0 && !(next + 1..=oracle.newest().compacted).contains(&compacted) {
                let evidence = format!(
                    "watch {id} needs revision {next}, but got compact revision {compacted}"
                );
                fail("Canceled watch", evidence);
            }
            self.watches.remove(&id);
        } else {
            watch.check_events(oracle, response, revision);
        }
    }

    /// Checks that all events have arrived. Every other thread must be idle.
    pub(super) fn check_caught_up(&self) {
        let revision = self.oracle.oldest().revision;
        for (id, watch) in &self.watches {
            if let Some(change) = watch.owed(&self.oracle, revision).next() {
                let evidence =
                    format!("all threads are idle, but watch {id} has not received {change}");
                fail("Lost wakeup", evidence);
            }
        }
    }
}

impl Watch {
    /// Returns the undelivered changes up to revision `last`.
    fn owed<'a>(&'a self, oracle: &'a Oracle, last: i64) -> impl Iterator<Item = &'a Change> {
        let changes = oracle
            .script
            .model
            .changes_from(self.next.unwrap_or(i64::MAX));
        let changes = changes
            .iter()
            .take_while(move |it| it.kv.mod_revision <= last);
        changes.filter(|it| in_range(&self.request.key, &self.request.range_end, &it.kv.key))
    }

    /// The events must be exactly the changes up to `revision`, which is in the response's header.
    fn check_events(&mut self, oracle: &Oracle, response: &pb::WatchResponse, revision: i64) {
        let subject = format!(
            "the response of watch {} at revision {revision}",
            response.watch_id
        );
        let events = response.events.iter();
        let got = events.map(|it| (it.r#type() == EventType::Delete, it.kv.as_ref()));
        let expected = self
            .owed(oracle, revision)
            .map(|it| (it.deleted, Some(&it.kv)));
        expect_equal(
            "Wrong watch events",
            &subject,
            Vec::from_iter(got),
            Vec::from_iter(expected),
        );
        for (event, change) in response.events.iter().zip(self.owed(oracle, revision)) {
            let is_compacted = change.kv.mod_revision <= oracle.newest().compacted;
            if self.request.prev_kv && (event.prev_kv.is_some() || !is_compacted) {
                expect_equal("Wrong prev_kv", &subject, &event.prev_kv, &change.before);
            }
        }
        self.next = Some(revision + 1);
    }
}
