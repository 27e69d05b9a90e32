//! A typical application: one client that makes concurrent calls, cancels some of them, and holds
//! watches, leases and a lock. It uses either library, directly or through the proxy.

mod calls;
mod sessions;
mod watches;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;

use quorate_net::client::Client;
use quorate_sim::engine::clients::workload::generator::Generator;
use quorate_sim_clients::go;
use tokio::task::spawn_local;

use super::actor::{Actor, CALL_TIMEOUT};
use crate::contract::Caller;
use crate::features::{Library, Route};

/// The applications share this many keys. Each is written every few seconds.
const KEYS: u64 = 16;
const VALUE_BYTES_MAX: u64 = 200;

struct Application {
    connection: Connection,
    caller: Caller,
    /// The lease of the latest session.
    lease: Cell<Option<i64>>,
    kv: RefCell<Generator>,
    /// The number of calls that wait for their response.
    in_flight: Cell<u32>,
}

enum Connection {
    Go(go::Client),
    Rust(Client),
}

pub(super) async fn run(mut actor: Actor, library: Library, route: Route) {
    let urls = actor.urls_of(route);
    let connection = match library {
        Library::Go => Connection::Go(actor.recorder.go_client(&urls, go::WINDOW_BYTES)),
        Library::Rust => Connection::Rust(actor.recorder.client(&urls, CALL_TIMEOUT)),
    };
    let mut kv = Generator::new(actor.fork(5).rng, ("app/", "app0"), KEYS, VALUE_BYTES_MAX);
    kv.request_id.0 = actor.number;
    let application = Rc::new(Application {
        connection,
        caller: Caller::new(actor.number, route).using(library),
        lease: Cell::new(None),
        kv: RefCell::new(kv),
        in_flight: Cell::new(0),
    });
    // The watches outlive the workload, because they must deliver its last events.
    watches::start(actor.fork(1), &application);
    let sessions =
        [2, 3].map(|it| spawn_local(sessions::run(actor.fork(it), Rc::clone(&application))));
    calls::run(actor.fork(4), &application).await;
    for session in sessions {
        session.await.expect("no session is aborted");
    }
}

impl fmt::Display for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.caller.fmt(f)
    }
}
