//! Chooses the modules for a report's "Where to look" line, from the symptom of the failure.

use crate::features::{Library, Route};
use crate::timeline::Location;
use crate::wait::Wait;

/// A longer list would be no hint.
const NAMED_MAX: usize = 3;

const ADMISSION: &str = "server/src/admission";
const AUTH: &str = "server/src/auth";
const BACKUP: &str = "server/src/background/backup";
const CLIENT: &str = "net/client/src/raw";
const CONCURRENCY: &str = "server/src/services/handlers/concurrency";
const DRIVER: &str = "server/src/driver";
const EVENT_LOOP: &str = "server/src/event_loop";
const FORWARDING: &str = "server/src/services/pipeline/forward.rs";
const HTTP: &str = "server/src/http";
const IO: &str = "server/src/io";
const LEADER_WATCH: &str = "server/src/services/pipeline/leader_watch.rs";
const LEASES: &str = "server/src/services/handlers/lease.rs";
const LIFECYCLE: &str = "server/src/lifecycle";
const MAINTENANCE: &str = "server/src/services/handlers/maintenance.rs";
const MEMBERS: &str = "server/src/services/handlers/cluster.rs";
const MEMORY: &str = "server/src/background/memory";
const PEERS: &str = "net/src/peer";
const PIPELINE: &str = "server/src/services/pipeline";
const PROXY: &str = "server/src/proxy/grpc";
const RECIPES: &str = "net/client/src/recipes";
const SNAPSHOTS: &str = "server/src/services/handlers/snapshot*.rs";
const WATCHES: &str = "server/src/services/handlers/watch*.rs";

/// The name of the subject and the modules for each property, or for each prefix of one.
const BY_PROPERTY: &[(&str, &str, &[&str])] = &[
    ("auth.", "authentication", &[AUTH, PIPELINE]),
    ("backup.", "backup upload", &[BACKUP]),
    ("contract.", "request handling", &[PIPELINE, EVENT_LOOP]),
    (
        "converge.released",
        "release of resources",
        &[ADMISSION, EVENT_LOOP, PIPELINE],
    ),
    ("converge.", "replication", &[DRIVER, PEERS]),
    ("corruption.", "corruption check", &[DRIVER]),
    ("durable.", "WAL or checkpoint write", &[DRIVER]),
    ("election.", "election service", &[CONCURRENCY]),
    ("lease.", "lease request", &[LEASES, FORWARDING, PEERS]),
    (
        "linearizable.",
        "request handling",
        &[PIPELINE, EVENT_LOOP, DRIVER],
    ),
    ("lock.", "lock service", &[CONCURRENCY, RECIPES]),
    (
        "majority.lease",
        "lease renewal",
        &[LEASES, FORWARDING, PEERS],
    ),
    ("member.", "start or shutdown", &[LIFECYCLE, HTTP]),
    ("members.", "membership request", &[MEMBERS]),
    ("memory.", "eviction", &[MEMORY, DRIVER]),
    ("quota.", "quota check", &[PIPELINE, DRIVER]),
    ("raft.", "replication", &[DRIVER, PEERS]),
    ("refusal.", "request handling", &[PIPELINE, EVENT_LOOP]),
    ("serializable.", "request handling", &[PIPELINE, EVENT_LOOP]),
    ("snapshot.", "snapshot download", &[SNAPSHOTS]),
    ("watch.", "watch delivery", &[WATCHES, EVENT_LOOP]),
    ("write.", "retry of a write", &[CLIENT, PIPELINE, PEERS]),
];

/// The client and the wait that a violation concerns, as far as the failed check knows them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Subject {
    /// How the client reaches the cluster.
    pub(crate) path: Option<(Route, Library)>,
    pub(crate) wait: Option<Wait>,
    /// The client whose events the report shows.
    pub(crate) client: Option<Location>,
}

impl From<Wait> for Subject {
    fn from(wait: Wait) -> Self {
        Self {
            wait: Some(wait),
            ..Self::default()
        }
    }
}

impl Subject {
    /// Returns the name of the failed work and its modules, the most likely first.
    pub(crate) fn suspects(self, property: &str) -> Option<(&'static str, Vec<&'static str>)> {
        let (name, in_server) = match self.wait {
            Some(wait) => (wait.name(), server_modules(wait)),
            None => {
                let row = BY_PROPERTY.iter().find(|it| property.starts_with(it.0))?;
                (row.1, row.2)
            }
        };
        // The Go client is a model, so it is no suspect.
        let on_the_way = self.path.and_then(|path| match path {
            (Route::Proxy, _) => Some(PROXY),
            (_, Library::Rust) => Some(client_module(self.wait)),
            (_, Library::Go) => None,
        });
        let mut modules = in_server.to_vec();
        if let Some(module) = on_the_way.filter(|it| !modules.contains(it)) {
            modules.truncate(NAMED_MAX - 1);
            modules.insert(0, module);
        }
        Some((name, modules))
    }
}

fn server_modules(wait: Wait) -> &'static [&'static str] {
    match wait {
        Wait::Read | Wait::Write => &[EVENT_LOOP, PIPELINE, ADMISSION],
        Wait::Login => &[AUTH, PIPELINE],
        Wait::LeaseRequest | Wait::SessionLoss => &[LEASES, FORWARDING, PEERS],
        Wait::LeaseExpiry(_) => &[DRIVER],
        Wait::KeepAliveEnd => &[LEASES],
        Wait::WatchCreation
        | Wait::WatchEvent
        | Wait::WatchProgress
        | Wait::PeriodicProgress
        | Wait::WatchCancellation => &[EVENT_LOOP, WATCHES],
        Wait::LeaderlessStream => &[LEADER_WATCH],
        Wait::Lock | Wait::Observation => &[CONCURRENCY, EVENT_LOOP],
        Wait::PhysicalCompaction => &[EVENT_LOOP, PIPELINE, DRIVER],
        Wait::Checkpoint | Wait::Transfer => &[MAINTENANCE, DRIVER],
        Wait::Download => &[SNAPSHOTS],
        Wait::Membership => &[MEMBERS, PIPELINE],
        Wait::Health => &[HTTP, MAINTENANCE],
        Wait::Start => &[LIFECYCLE, DRIVER],
        Wait::Shutdown => &[LIFECYCLE, IO, DRIVER],
        Wait::Election | Wait::CatchUp => &[PEERS, DRIVER],
        Wait::PeerStream => &[PEERS],
    }
}

fn client_module(wait: Option<Wait>) -> &'static str {
    match wait {
        Some(Wait::Lock | Wait::Observation | Wait::SessionLoss) => RECIPES,
        _ => CLIENT,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_suspect_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let source = include_str!("suspects.rs");
        let constants = source.lines().filter(|it| it.starts_with("const "));
        let paths: Vec<_> = constants.filter_map(|it| it.split('"').nth(1)).collect();
        assert!(paths.contains(&ADMISSION) && paths.contains(&WATCHES));
        for path in paths {
            assert!(root.join(path.replace('*', "")).exists(), "{path}");
        }
    }

    #[test]
    fn a_library_or_proxy_on_the_way_is_named_first() {
        let suspects = |route, library| {
            let subject = Subject {
                path: Some((route, library)),
                wait: Some(Wait::Lock),
                client: None,
            };
            subject.suspects("wait.ends").unwrap().1
        };
        assert_eq!(suspects(Route::All, Library::Go), [CONCURRENCY, EVENT_LOOP]);
        assert_eq!(
            suspects(Route::All, Library::Rust)[..2],
            [RECIPES, CONCURRENCY]
        );
        assert_eq!(
            suspects(Route::Proxy, Library::Go)[..2],
            [PROXY, CONCURRENCY]
        );
    }
}
