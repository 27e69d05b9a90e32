//! The start of a member that may have no usable data, and the exit of one that has lost state.

use quorate_core::internal::OpenFailure;
use quorate_core::rejoin::{JOURNAL, Journal};
use quorate_core::repair::Cause;
use quorate_core::types::MemberId;

use super::{Attempt, Data};
use crate::check::{Violation, show};
use crate::engine::machine::{Boot, JoinStep, StartupState};
use crate::engine::world::World;

/// A part of a joiner's message, and the name under which that obstacle is counted.
const OBSTACLES: [(&str, &str); 5] = [
    ("one at a time", "waits for another rejoin"),
    ("does not reach this process", "is not at its peer URLs"),
    ("not a quorum", "finds no quorum"),
    ("move-leader", "finds no leader with the protocol"),
    ("no quorum confirms", "finds a disputed leader"),
];

impl World {
    pub(in crate::engine::world) fn boot_or_rejoin(
        &mut self,
        member: MemberId,
    ) -> Result<(), Violation> {
        let is_held_back = self.site(member).is_retired && !self.checks.is_removed(member);
        if is_held_back || self.fork(member).is_some() {
            return Ok(());
        }
        let machine = &mut self.machines[&member];
        let opened = machine.open_or_rejoin(self.setup.node_config(member, machine, 0));
        match opened {
            _ if machine.disk.is_powered_off() => self.lose_power(member),
            Err(error) => self.on_rejoin_error(member, &error),
            Ok(Boot::Joiner(journal)) => self.start_joiner(member, journal),
            Ok(Boot::Node(startup))
                if matches!(self.site(member).data, Data::Forked | Data::Restored) =>
            {
                self.start_fork(member, *startup);
                Ok(())
            }
            Ok(Boot::Node(startup)) => {
                self.check_amnesia(member, self.site(member).data == Data::Discarded)?;
                self.start_at_site(member, *startup)
            }
        }
    }

    fn start_at_site(&mut self, member: MemberId, startup: StartupState) -> Result<(), Violation> {
        let (id, site) = (startup.member(), self.site_mut(member));
        (site.data, site.attempt) = (Data::InUse, Attempt::default());
        self.change_id(member, id);
        self.on_opened(id, startup)
    }

    /// Starts a node without data, under an ID that has promised nothing.
    fn start_empty(&mut self, member: MemberId, startup: StartupState) -> Result<(), Violation> {
        self.checks.raft.add(startup.member());
        let machine = &mut self.machines[&member];
        // Only the files that were set aside can be damaged, and they must excuse nothing.
        machine.disk.repair();
        (machine.has_lost_files, machine.checkpoint_index) = (false, 0);
        self.start_at_site(member, startup)
    }

    fn on_rejoin_error(&mut self, member: MemberId, error: &OpenFailure) -> Result<(), Violation> {
        if self.machines[&member].disk.is_powered_off() {
            self.count("loses power during a rejoin");
            return self.lose_power(member);
        }
        self.checks
            .expect("repair.completes", error.is_disk_error(), || {
                format!(
                    "{} exited instead of repairing itself: {error}",
                    show::member(member)
                )
            })?;
        self.exit_on_disk_error(member)
    }

    fn start_joiner(&mut self, member: MemberId, journal: Journal) -> Result<(), Violation> {
        let has_journal = self.machines[&member].disk.read_file(JOURNAL).is_some();
        let kind = match journal.cause() {
            _ if has_journal => "resumes from a journal",
            Cause::Missing => "has no data",
            _ => "cannot start from damaged data",
        };
        self.note(member, kind, &journal.cause().to_string());
        self.on_data_abandoned(member, journal.cause(), has_journal)?;
        let machine = &mut self.machines[&member];
        let site = &self.rejoins.sites[&machine.number];
        machine.start_joiner(self.now_ns, journal, &site.own, &site.listed);
        self.start_round(member);
        Ok(())
    }

    pub(super) fn poll_joiner(&mut self, member: MemberId) -> Result<(), Violation> {
        let responses = std::mem::take(&mut self.site_mut(member).round.1);
        let machine = &mut self.machines[&member];
        let config = self.setup.node_config(member, machine, 0);
        match machine.on_peer_states(self.now_ns, responses, config) {
            Err(error) => return self.on_rejoin_error(member, &error),
            Ok(JoinStep::Bootstrap) => return self.bootstrap(member),
            Ok(JoinStep::Stop(message)) => return self.on_joiner_exit(member, &message),
            Ok(JoinStep::Join(startup)) => {
                self.note(member, "joins", "");
                return match self.check_join(member, startup.member())? {
                    true => self.start_empty(member, *startup),
                    false => Ok(()),
                };
            }
            Ok(JoinStep::SetAside(reason)) => {
                self.note(member, "sets its files aside", &reason);
                self.check_set_aside(member)?;
            }
            Ok(JoinStep::Wait(reason)) if reason == self.site(member).obstacle => {}
            Ok(JoinStep::Wait(reason)) => {
                let known = OBSTACLES.iter().find(|(text, _)| reason.contains(text));
                self.note(member, known.map_or("waits to join", |it| it.1), &reason);
                self.site_mut(member).obstacle = reason;
            }
        }
        self.start_round(member);
        Ok(())
    }

    fn bootstrap(&mut self, member: MemberId) -> Result<(), Violation> {
        self.note(member, "bootstraps", "");
        let urls = &self.site(member).own.peer_urls;
        let own = self
            .setup
            .initial_members
            .iter()
            .find(|it| it.peer_urls == *urls);
        let id = own.map_or(member, |it| it.id);
        let is_fork = id != member || self.has_promised(id);
        if !self.check_bootstrap(member, is_fork)? {
            return Ok(());
        }
        let machine = &mut self.machines[&member];
        machine.joiner = None;
        let config = self.setup.node_config(id, machine, 0);
        match machine.open(config, &self.setup.initial_members) {
            Err(error) => return self.on_rejoin_error(member, &error),
            Ok(startup) if is_fork => {
                self.site_mut(member).data = Data::Forked;
                self.start_fork(member, startup);
            }
            Ok(startup) => self.start_empty(member, startup)?,
        }
        Ok(())
    }

    /// Ends a joiner that has given up. The operator follows the instructions in its `message`.
    fn on_joiner_exit(&mut self, member: MemberId, message: &str) -> Result<(), Violation> {
        self.note(member, "gives up", message);
        self.abort_startup(member);
        let site = self.site(member);
        let is_unlisted =
            message.contains("no member has its") && self.checks.is_removed(site.newest_id);
        if site.is_duplicate || !is_unlisted {
            return Ok(());
        }
        if self.rejoins.dismissed.contains(&site.newest_id) {
            self.switch_off(member);
            return Ok(());
        }
        // Between the removal of the old ID and the addition of the new one, only the journal
        // distinguishes this member from one that an operator has removed.
        let (is_excused, peer_urls) = (site.attempt.has_lost_journal, site.own.peer_urls.clone());
        self.checks.expect("repair.completes", is_excused, || {
            format!(
                "{} was dropped from the cluster during its rejoin: {message}",
                show::member(member)
            )
        })?;
        self.count("exempt: rejoin, for a member that lost its journal between two IDs");
        self.add_again(peer_urls);
        Ok(())
    }

    /// Ends the process of a member that must not use its data again.
    pub(in crate::engine::world) fn condemn(
        &mut self,
        member: MemberId,
        cause: Cause,
    ) -> Result<(), Violation> {
        let kind = match cause {
            Cause::Diverged(_) if self.machines.is_running(member) => "diverges while running",
            Cause::Diverged(_) => "diverges at its start",
            _ => "learns that it has lost state",
        };
        self.note(member, kind, &cause.to_string());
        self.check_cause(member, &cause)?;
        if let Err(error) = self.machines[&member].condemn(cause) {
            return self.on_rejoin_error(member, &error.into());
        }
        self.abort_startup(member);
        self.site_mut(member).attempt.files = self.machines[&member].files();
        self.site_mut(member).data = Data::Discarded;
        Ok(())
    }

    /// Returns whether the machine of a removed member must stay on, because it can rejoin.
    pub(in crate::engine::world) fn may_return(&self, member: MemberId) -> bool {
        self.setup.auto_rejoin && {
            let site = self.site(member);
            site.attempt.has_reached_quorum
                || site.is_retired
                || !self.checks.is_removed(site.newest_id)
        }
    }

    /// Turns off the members that the operator has removed, and that still wait for a verdict. A
    /// joiner gives up only if it keeps reaching the leader.
    pub(in crate::engine::world) fn switch_off_dismissed_joiners(&mut self) {
        for member in self.machines.members_where(|_, it| it.joiner.is_some()) {
            let id = self.site(member).newest_id;
            if self.rejoins.dismissed.contains(&id) && self.checks.is_removed(id) {
                self.count("exempt: rejoin, for a member that the operator has removed");
                self.abort_startup(member);
                self.switch_off(member);
            }
        }
    }

    /// Restarts a removed member that [may return](Self::may_return). If it runs on an outdated
    /// volume, it finds its successor in a peer's member list, as the server does.
    pub(in crate::engine::world) fn resume_removed(
        &mut self,
        member: MemberId,
    ) -> Result<(), Violation> {
        if self.machines.is_running(member) {
            self.machines[&member].has_lost_files = true;
            return self.condemn(
                member,
                Cause::Damaged("this data directory is outdated".to_owned()),
            );
        }
        if self.site(member).is_retired {
            self.schedule_boot(0, member);
        }
        Ok(())
    }
}
