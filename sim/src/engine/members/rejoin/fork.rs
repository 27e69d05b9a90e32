//! Runs a *fork*: a second cluster with the same ID. The first member of a grown cluster bootstraps
//! one if it loses its disk while no peer reaches it, because its flags list no other member.
//! An operator creates one by restoring a backup on only one member.
//!
//! The checkers model one cluster, so they see the member as down. The fork receives the messages
//! for that member, and must stop. It knows no peer to respond to, and no client uses it.

use quorate_core::files::wal::WalError;
use quorate_core::primitives::types::{MemberId, Term};
use quorate_core::protocol::interface::{Input, StopReason};
use quorate_proto::raftpb::{Message, MessageType};

use super::safety::expect_of;
use super::startup::condemn;
use super::{Data, RejoinEvent, Rejoins, schedule_at_site};
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::machine::{Machine, StartupState, Task};
use crate::engine::world::{Command, Commands, Context};
use crate::runtime::record::notes::Note;

/// A fork must stop once it has received heartbeats for this many election timeouts. It may first
/// have to elect itself.
const ELECTIONS_MAX: u32 = 10;

pub(super) struct Fork {
    /// A machine that shares the disk and the incarnation of the site's machine.
    machine: Machine<(), Task>,
    heartbeats: u32,
}

impl Rejoins {
    pub(super) fn fork(&mut self, cx: &Context, member: MemberId) -> Option<&mut Fork> {
        let host = &cx.machines[&member];
        let fork = self.sites.get_mut(&host.number)?.fork.as_deref_mut();
        fork.filter(|it| !host.is_lost && it.machine.incarnation == host.incarnation)
    }

    pub(super) fn start_fork(&mut self, cx: &mut Context, member: MemberId, startup: StartupState) {
        cx.note(member, Note::RunsSecondCluster, "");
        let host = &cx.machines[&member];
        let (mut settings, stream) = (host.settings.clone(), host.choices.clone());
        settings.disk.stall_ppm = 0;
        let mut machine = Machine::new(startup.member(), host.number, settings, stream);
        machine.disk = host.disk.clone();
        machine.incarnation = host.incarnation;
        machine.start(cx.now_ns, startup, ());
        self.site_mut(cx, member).fork = Some(Box::new(Fork {
            machine,
            heartbeats: 0,
        }));
        self.queue_fork_tasks(cx, member);
    }

    /// Passes a message for a member that is not running to its fork, if it has one.
    pub(crate) fn deliver_to_fork(&mut self, cx: &mut Context, member: MemberId, message: Message) {
        let (now_ns, from) = (cx.now_ns, MemberId(message.from));
        if let Some(fork) = self.fork(cx, member) {
            // A heartbeat with a context belongs to a read, and is no measure of time.
            fork.heartbeats += u32::from(
                message.kind() == Ok(MessageType::MsgHeartbeat) && message.context.is_empty(),
            );
            fork.machine
                .push_input(now_ns, Input::Receive { from, message });
            self.queue_fork_tasks(cx, member);
        }
    }

    pub(super) fn run_fork_task(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        task: Task,
    ) -> Checked<Commands> {
        let (now_ns, election_ticks) = (cx.now_ns, cx.setup.options.election_ticks);
        let Fork {
            machine,
            heartbeats,
        } = self.fork(cx, member).expect("the process has not exited");
        let result = machine.run_unchecked::<WalError>(now_ns, task, |_, _| Ok(()));
        if result.is_err() || machine.disk.is_powered_off() {
            return Ok(vec![Command::ExitOnDiskError(member)]);
        }
        let (heartbeats, process) = (*heartbeats, machine.process());
        let (cause, has_stopped) = match &process.stop_reason {
            Some(StopReason::LostState(cause)) => (Some(cause.clone()), true),
            reason => (None, reason.is_some()),
        };
        let is_unchanged = process.node.status().last.1 == Term(1);
        let is_restored = self.site(cx, member).data == Data::Restored;
        if is_restored && has_stopped {
            cx.note(member, Note::ExitsAfterPartialRestore, "");
            let is_kept = cause.is_none() || !is_unchanged;
            let problem = "gave up the data that an operator had restored";
            expect_of(cx, "repair.justified", member, is_kept, problem)?;
            return Ok(vec![Command::AbortStartup(member)]);
        }
        if let Some(cause) = cause {
            cx.count("second cluster stopped");
            return condemn(cx, member, cause);
        }
        self.queue_fork_tasks(cx, member);
        // Only a leader that knew its old log can tell that a member was restored.
        let is_in_time = is_restored || heartbeats <= ELECTIONS_MAX * election_ticks;
        cx.checks
            .expect(Symptom::LastingSecondCluster, is_in_time, || {
                format!(
                    "{} still runs a second cluster after {heartbeats} heartbeats from the \
                 leader of the first",
                    show::member(member)
                )
            })?;
        Ok(Vec::new())
    }

    fn queue_fork_tasks(&mut self, cx: &mut Context, member: MemberId) {
        while let Some((at_ns, task)) = self
            .fork(cx, member)
            .and_then(|it| it.machine.next_scheduled())
        {
            schedule_at_site(cx, at_ns, member, RejoinEvent::ForkTask(task));
        }
    }
}
