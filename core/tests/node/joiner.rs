//! Drives the rejoin protocol for a member of a [`Cluster`] that has lost its disk.

use quorate_core::files::checkpoint::DIRECTORY;
use quorate_core::machine::node::Recovered;
use quorate_core::maintenance::repair::rejoin::{Joiner, Journal, Settings, Step};
use quorate_core::primitives::repair::Cause;
use quorate_core::protocol::interface::Input;
use quorate_core::store::lease;
use quorate_core::testing::TestDisk;

use super::cluster::{Cluster, Disk, member};

/// A member without data.
pub(crate) struct Waiting {
    joiner: Joiner,
    disk: TestDisk,
    pub(crate) is_at_address: bool,
}

impl Cluster {
    /// Stops the member `id`, and restarts it on an empty disk with `--auto-rejoin`.
    pub(crate) fn lose_disk(&mut self, id: u64) -> Waiting {
        self.nodes.remove(&id);
        let mut settings = Settings::default();
        (settings.name, settings.peer_urls) = (member(id).name, member(id).peer_urls);
        settings.initial_peers = (1..=3).map(|id| member(id).peer_urls).collect();
        settings.may_bootstrap = true;
        settings.wal.segment_bytes = 4096;
        let (journal, entropy) = (Journal::new(Cause::Missing), self.now.0 << 8 | id);
        Waiting {
            joiner: Joiner::new(settings, journal, entropy << 16, self.now),
            disk: TestDisk::with_directory(DIRECTORY),
            is_at_address: true,
        }
    }

    /// Runs for 100 ms, and then lets `waiting` poll the initial members. Describes the result.
    pub(crate) fn poll(&mut self, waiting: &mut Waiting) -> String {
        self.run_steps(10);
        let (request, now) = (waiting.joiner.request(), self.now);
        let respond = |urls: &Vec<String>| {
            let id = self
                .ids()
                .into_iter()
                .find(|id| member(*id).peer_urls == *urls)?;
            let (ticket, request) = (
                quorate_core::primitives::types::Ticket(0),
                Box::new(request.clone()),
            );
            let is_at_address = waiting.is_at_address;
            self.handle(
                id,
                Input::RejoinRequest {
                    ticket,
                    request,
                    is_at_address,
                },
            );
            self.flush(id);
            self.rejoin_reply.take()
        };
        let responses = waiting.joiner.peers().iter().map(respond).collect();
        let step = (waiting.joiner).on_responses(now, responses, &mut waiting.disk);
        match step.unwrap() {
            Step::Wait(text) | Step::SetAside(text) => text,
            Step::Stop(text) => format!("stopped: {text}"),
            Step::Join(_) => "joined".to_owned(),
            _ => "bootstrapped".to_owned(),
        }
    }

    #[track_caller]
    pub(crate) fn poll_until(&mut self, waiting: &mut Waiting, expected: &str) -> String {
        let mut last = String::new();
        for _ in 0..500 {
            last = self.poll(waiting);
            if last.starts_with(expected) {
                return last;
            }
        }
        panic!("expected {expected:?}, but the last step was {last:?}");
    }

    /// Replaces the member `id`, and starts its node. Returns the new ID.
    pub(crate) fn rejoin(&mut self, id: u64) -> u64 {
        let waiting = &mut self.lose_disk(id);
        self.poll_until(waiting, "joined");
        let new_id = waiting.joiner.request().new_id;
        self.disks.insert(new_id, Disk::default());
        self.start(new_id, Recovered::joining(lease::Config::default()));
        new_id
    }
}
