//! The start of a member that may have no usable data, and the exit of one that has lost state.

use quorate_core::machine::replica::OpenError;
use quorate_core::maintenance::repair::rejoin::{JOURNAL, Journal};
use quorate_core::primitives::repair::Cause;
use quorate_core::primitives::types::MemberId;

use super::safety::{check_amnesia, check_cause, has_promised};
use super::{Attempt, Data, Rejoins};
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{exemptions, show};
use crate::engine::machine::{Boot, JoinStep, StartupState};
use crate::engine::world::{Command, Commands, Context};
use crate::runtime::record::notes::Note;

/// A part of a joiner's message, and the note under which that obstacle is counted.
const OBSTACLES: [(&str, Note); 5] = [
    ("one at a time", Note::WaitsForRejoin),
    ("does not reach this process", Note::UnreachableAtUrls),
    ("not a quorum", Note::FindsNoQuorum),
    ("move-leader", Note::FindsOldLeader),
    ("no quorum confirms", Note::FindsDisputedLeader),
];

impl Rejoins {
    /// Opens the data directory, and starts a joiner or a fork unless a node can use the data.
    pub(crate) fn boot(&mut self, cx: &mut Context, member: MemberId) -> Checked<Commands> {
        let is_held_back = self.site(cx, member).is_retired && !cx.checks.is_removed(member);
        if is_held_back || self.fork(cx, member).is_some() {
            return Ok(Vec::new());
        }
        let machine = &mut cx.machines[&member];
        let opened = machine.open_or_rejoin(cx.setup.node_config(member, machine, 0));
        match opened {
            _ if machine.disk.is_powered_off() => Ok(vec![Command::LosePower(member)]),
            Err(error) => on_rejoin_error(cx, member, &error),
            Ok(Boot::Joiner(journal)) => self.start_joiner(cx, member, journal),
            Ok(Boot::Node(startup))
                if matches!(self.site(cx, member).data, Data::Forked | Data::Restored) =>
            {
                self.start_fork(cx, member, *startup);
                Ok(Vec::new())
            }
            Ok(Boot::Node(startup)) => {
                check_amnesia(cx, member, self.site(cx, member).data == Data::Discarded)?;
                Ok(self.start_at_site(cx, member, startup))
            }
        }
    }

    fn start_at_site(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        startup: Box<StartupState>,
    ) -> Commands {
        let (id, site) = (startup.member(), self.site_mut(cx, member));
        site.data = Data::InUse;
        site.attempt = Attempt::default();
        let mut commands = Vec::from_iter((id != member).then(|| self.change_id(cx, member, id)));
        commands.push(Command::CheckAndStart(id, startup));
        commands
    }

    /// Starts a node without data, under an ID that has promised nothing.
    fn start_empty(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        startup: Box<StartupState>,
    ) -> Commands {
        cx.checks.raft.add(startup.member());
        let machine = &mut cx.machines[&member];
        // Only the files that were set aside can be damaged, and they must excuse nothing.
        machine.disk.repair();
        machine.has_lost_files = false;
        machine.checkpoint_index = 0;
        self.start_at_site(cx, member, startup)
    }

    fn start_joiner(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        journal: Journal,
    ) -> Checked<Commands> {
        let has_journal = cx.machines[&member].disk.read_file(JOURNAL).is_some();
        let kind = match journal.cause() {
            _ if has_journal => Note::ResumesJournal,
            Cause::Missing => Note::HasNoData,
            _ => Note::HasDamagedData,
        };
        cx.note(member, kind, &journal.cause().to_string());
        self.on_data_abandoned(cx, member, journal.cause(), has_journal)?;
        let machine = &mut cx.machines[&member];
        let site = &self.sites[&machine.number];
        machine.start_joiner(cx.now_ns, journal, &site.own, &site.listed);
        self.start_round(cx, member);
        Ok(Vec::new())
    }

    pub(super) fn poll_joiner(&mut self, cx: &mut Context, member: MemberId) -> Checked<Commands> {
        let responses = std::mem::take(&mut self.site_mut(cx, member).round.1);
        let machine = &mut cx.machines[&member];
        let config = cx.setup.node_config(member, machine, 0);
        let files = machine.files();
        match machine.on_peer_states(cx.now_ns, responses, config) {
            Err(error) => return on_rejoin_error(cx, member, &error),
            Ok(JoinStep::Bootstrap) => return self.bootstrap(cx, member),
            Ok(JoinStep::Stop(message)) => return self.on_joiner_exit(cx, member, &message),
            Ok(JoinStep::Join(startup)) => {
                cx.note(member, Note::Joins, "");
                return match self.check_join(cx, member, startup.member())? {
                    true => Ok(self.start_empty(cx, member, startup)),
                    false => Ok(Vec::new()),
                };
            }
            Ok(JoinStep::SetAside(reason)) => {
                cx.note(member, Note::SetsFilesAside, &reason);
                self.check_files_are_kept(cx, member, &files)?;
                self.check_set_aside(cx, member)?;
                if let Err(error) = cx.machines[&member].keep_old_files_if_they_fit() {
                    return on_rejoin_error(cx, member, &error.into());
                }
            }
            Ok(JoinStep::Wait(reason)) if reason == self.site(cx, member).obstacle => {}
            Ok(JoinStep::Wait(reason)) => {
                let known = OBSTACLES.iter().find(|(text, _)| reason.contains(text));
                cx.note(member, known.map_or(Note::WaitsToJoin, |it| it.1), &reason);
                self.site_mut(cx, member).obstacle = reason;
            }
        }
        self.start_round(cx, member);
        Ok(Vec::new())
    }

    fn bootstrap(&mut self, cx: &mut Context, member: MemberId) -> Checked<Commands> {
        cx.note(member, Note::Bootstraps, "");
        let urls = &self.site(cx, member).own.peer_urls;
        let own = cx
            .setup
            .initial_members
            .iter()
            .find(|it| it.peer_urls == *urls);
        let id = own.map_or(member, |it| it.id);
        let is_fork = id != member || has_promised(cx, id);
        if !self.check_bootstrap(cx, member, is_fork)? {
            return Ok(Vec::new());
        }
        let machine = &mut cx.machines[&member];
        machine.joiner = None;
        let config = cx.setup.node_config(id, machine, 0);
        match machine.open(config, &cx.setup.initial_members) {
            Err(error) => on_rejoin_error(cx, member, &error),
            Ok(startup) if is_fork => {
                self.site_mut(cx, member).data = Data::Forked;
                self.start_fork(cx, member, startup);
                Ok(Vec::new())
            }
            Ok(startup) => Ok(self.start_empty(cx, member, Box::new(startup))),
        }
    }

    /// Ends a joiner that has given up. The operator follows the instructions in its `message`.
    fn on_joiner_exit(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        message: &str,
    ) -> Checked<Commands> {
        cx.note(member, Note::GivesUp, message);
        let (site, exit) = (self.site(cx, member), Command::AbortStartup(member));
        let is_unlisted =
            message.contains("no member has its") && cx.checks.is_removed(site.newest_id);
        if site.is_duplicate || !is_unlisted {
            return Ok(vec![exit]);
        }
        if self.dismissed.contains(&site.newest_id) {
            return Ok(vec![exit, Command::SwitchOff(member)]);
        }
        // Between the removal of the old ID and the addition of the new one, only the journal
        // distinguishes this member from one that an operator has removed.
        let (is_excused, peer_urls) = (site.attempt.has_lost_journal, site.own.peer_urls.clone());
        cx.checks.expect("repair.completes", is_excused, || {
            format!(
                "{} was dropped from the cluster during its rejoin: {message}",
                show::member(member)
            )
        })?;
        cx.count(exemptions::MANUAL_REPAIR);
        Ok(vec![exit, Command::AddAgain(peer_urls)])
    }

    /// Records the files that the process of a condemned member has left behind.
    pub(crate) fn on_condemned_exit(&mut self, cx: &Context, member: MemberId) {
        let site = self.site_mut(cx, member);
        site.attempt.files = cx.machines[&member].files();
        site.data = Data::Discarded;
    }

    /// Returns whether the machine of a removed member must stay on, because it can rejoin.
    pub(crate) fn may_return(&self, cx: &Context, member: MemberId) -> bool {
        cx.setup.auto_rejoin && {
            let site = self.site(cx, member);
            site.attempt.has_reached_quorum
                || site.is_retired
                || !cx.checks.is_removed(site.newest_id)
        }
    }

    /// Turns off the members that the operator has removed, and that still wait for a verdict. A
    /// joiner gives up only if it keeps reaching the leader.
    pub(crate) fn switch_off_dismissed_joiners(&mut self, cx: &mut Context) -> Commands {
        let mut commands = Vec::new();
        for member in cx.machines.members_where(|_, it| it.joiner.is_some()) {
            let id = self.site(cx, member).newest_id;
            if self.dismissed.contains(&id) && cx.checks.is_removed(id) {
                cx.count(exemptions::REMOVED_JOINER);
                commands.extend([Command::AbortStartup(member), Command::SwitchOff(member)]);
            }
        }
        commands
    }

    /// Restarts a removed member that [may return](Self::may_return). If it runs on an outdated
    /// volume, it finds its successor in a peer's member list, as the server does.
    pub(crate) fn resume_removed(
        &mut self,
        cx: &mut Context,
        member: MemberId,
    ) -> Checked<Commands> {
        if cx.machines.is_running(member) {
            cx.machines[&member].has_lost_files = true;
            return condemn(
                cx,
                member,
                Cause::Damaged("this data directory is outdated".to_owned()),
            );
        }
        if self.site(cx, member).is_retired {
            cx.schedule_boot(0, member);
        }
        Ok(Vec::new())
    }
}

fn on_rejoin_error(cx: &mut Context, member: MemberId, error: &OpenError) -> Checked<Commands> {
    if cx.machines[&member].disk.is_powered_off() {
        cx.count("loses power during a rejoin");
        return Ok(vec![Command::LosePower(member)]);
    }
    cx.checks
        .expect(Symptom::ExitInsteadOfRepair, error.is_disk_error(), || {
            format!(
                "{} exited instead of repairing itself: {error}",
                show::member(member)
            )
        })?;
    Ok(vec![Command::ExitOnDiskError(member)])
}

/// Ends the process of a member that must not use its data again.
pub(crate) fn condemn(cx: &mut Context, member: MemberId, cause: Cause) -> Checked<Commands> {
    let kind = match cause {
        Cause::Diverged(_) if cx.machines.is_running(member) => Note::DivergesWhileRunning,
        Cause::Diverged(_) => Note::DivergesAtStart,
        _ => Note::LearnsOfLostState,
    };
    cx.note(member, kind, &cause.to_string());
    check_cause(cx, member, &cause)?;
    if let Err(error) = cx.machines[&member].condemn(cause) {
        return on_rejoin_error(cx, member, &error.into());
    }
    Ok(vec![Command::ExitCondemned(member)])
}
