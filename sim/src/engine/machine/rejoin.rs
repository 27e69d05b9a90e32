//! The startup of a member that runs with `--auto-rejoin`. A member without usable data runs a
//! [`Joiner`] in place of a node, and the host carries its requests.

use quorate_core::files::checkpoint::{self, DATABASE, MemberRecord};
use quorate_core::machine::replica::{OpenError, Opened};
use quorate_core::maintenance::lifecycle::may_delete_old_files;
use quorate_core::maintenance::repair::rejoin::{self, Joiner, Journal, Step};
use quorate_core::primitives::disk::{Disk as _, DiskError};
use quorate_core::primitives::repair::{Cause, PeerState};
use quorate_core::protocol::interface::Config;

use super::{Machine, StartupState};
use crate::runtime::random::mix;

/// The probability that the disk is too small to keep the old files, in parts per million.
const SHORT_DISK_PPM: u32 = 100_000;

/// The result of opening a data directory.
pub(crate) enum Boot {
    /// The data is usable.
    Node(Box<StartupState>),
    /// The host must call [`Machine::start_joiner`].
    Joiner(Journal),
}

/// The result of one round of polling. See [`Step`] for the variants.
pub(crate) enum JoinStep {
    Wait(String),
    SetAside(String),
    Bootstrap,
    Join(Box<StartupState>),
    Stop(String),
}

impl<S, E> Machine<S, E> {
    /// Opens the data directory. The member's ID comes from its WAL, and not from `config`.
    pub(crate) fn open_or_rejoin(&mut self, mut config: Config) -> Result<Boot, OpenError> {
        if let Some(journal) = Journal::load(&mut self.disk)? {
            return Ok(Boot::Joiner(journal));
        }
        let opened = self.open_directory(&config).and_then(|directory| {
            if let Some(cause) = rejoin::cause_of_opened(&directory.0) {
                return Ok(Boot::Joiner(Journal::new(cause)));
            }
            if let Opened::Ready(found) = &directory.0 {
                config.member = found.replica.metadata().member;
            }
            Ok(Boot::Node(Box::new(self.load(directory, config, &[])?)))
        });
        opened.or_else(|error| {
            let cause = error.damage().ok_or(error)?;
            Ok(Boot::Joiner(Journal::new(cause)))
        })
    }

    /// Starts polling as the member `own`, whose `--initial-cluster` lists `initial_members`.
    pub(crate) fn start_joiner(
        &mut self,
        now_ns: u64,
        journal: Journal,
        own: &MemberRecord,
        initial_members: &[MemberRecord],
    ) {
        let mut settings = rejoin::Settings::default();
        settings.name = own.name.clone();
        settings.peer_urls = own.peer_urls.clone();
        let peers = initial_members.iter().map(|it| it.peer_urls.clone());
        settings.initial_peers = peers.collect();
        settings.may_bootstrap = !self.joins;
        settings.wal = self.wal_options();
        // The shrinker can fix the stream, and the entropy must still differ for every process.
        let entropy = self.choices.next_u64() ^ mix(self.number << 32 | self.incarnation);
        let now = self.clock.read(now_ns);
        self.joiner = Some(Joiner::new(settings, journal, entropy, now));
    }

    /// Passes one round of responses to the joiner. After an error, the process must exit.
    pub(crate) fn on_peer_states(
        &mut self,
        now_ns: u64,
        responses: Vec<Option<PeerState>>,
        mut config: Config,
    ) -> Result<JoinStep, OpenError> {
        let joiner = self.joiner.as_mut().expect("the member is waiting");
        let now = self.clock.read(now_ns);
        Ok(match joiner.on_responses(now, responses, &mut self.disk)? {
            Step::Wait(reason) => JoinStep::Wait(reason),
            Step::SetAside(reason) => JoinStep::SetAside(reason),
            Step::Stop(reason) => JoinStep::Stop(reason),
            Step::Bootstrap => JoinStep::Bootstrap,
            Step::Join(replica) => {
                self.joiner = None;
                config.member = replica.metadata().member;
                JoinStep::Join(Box::new(StartupState::joining(config, *replica)))
            }
            _ => unreachable!("the simulator handles every step"),
        })
    }

    /// Deletes the files that were just set aside if the new data needs their space, as the server
    /// does. Any volume can also be short at random.
    pub(crate) fn keep_old_files_if_they_fit(&mut self) -> Result<(), DiskError> {
        let joiner = self.joiner.as_ref().expect("the member is waiting");
        if !may_delete_old_files(&joiner.request().cause) {
            return Ok(());
        }
        let wal = self.wal_options();
        let paths = rejoin::old_files(&self.disk, &wal)?;
        let bytes: u64 = paths.iter().filter_map(|it| self.disk.file_bytes(it)).sum();
        let needed = self.disk.bytes_used() + 2 * (bytes + wal.segment_bytes);
        let is_short = self.choices.chance(SHORT_DISK_PPM)
            || self.disk.capacity().is_some_and(|it| it < needed);
        if is_short && !paths.is_empty() {
            rejoin::remove_old_files(&mut self.disk, &wal)?;
        }
        Ok(())
    }

    /// Returns the paths of all files in the checkpoint and WAL directories.
    pub(crate) fn files(&self) -> Vec<String> {
        let wal = self.wal_options();
        let paths = [checkpoint::DIRECTORY, &wal.directory].map(|directory| {
            let names = self.disk.list(directory).unwrap_or_default();
            names.into_iter().map(move |it| format!("{directory}/{it}"))
        });
        paths.into_iter().flatten().collect()
    }

    /// Returns the paths of the checkpoint and of the WAL segments, oldest first.
    pub(crate) fn files_in_use(&self) -> Vec<String> {
        let mut paths = self.files();
        paths.retain(|path| path == DATABASE || path.ends_with(".wal"));
        paths
    }

    /// Forbids the next process to use the member's data. The host must then end this one.
    pub(crate) fn condemn(&mut self, cause: Cause) -> Result<(), DiskError> {
        Journal::condemn(&mut self.disk, cause)
    }
}
