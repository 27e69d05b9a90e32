//! The machines of a clone: a second cluster that writes to the same object store.

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Config, Request};
use quorate_proto::etcdserverpb as pb;

use super::driver::MILLISECOND;
use super::site::{Command, Site};
use crate::engine::check::outcome::{Checked, OrViolation};
use crate::engine::recovery::solo::{Progress, Solo, step_together};
use crate::engine::world::machine::Machine;
use crate::engine::world::setup::Setup;
use crate::runtime::disk::SimDisk;

pub(super) struct SideCluster(Vec<Solo>);

impl SideCluster {
    /// Creates the machines, which are off.
    pub(super) fn new(seed: u64, setup: &Setup, disks: Vec<(MemberId, SimDisk)>) -> Self {
        let solo = |((id, disk), number)| {
            let mut machine = Machine::with_options(id, seed, number, &setup.options);
            machine.disk = disk;
            Solo::new(machine)
        };
        Self(disks.into_iter().zip(1..).map(solo).collect())
    }

    pub(super) fn machines(&mut self) -> impl Iterator<Item = &mut Machine> {
        self.0.iter_mut().map(|it| &mut it.machine)
    }

    /// Executes the site's due commands, runs up to `now_ms`, and extends the site's history.
    pub(super) fn advance(&mut self, site: &mut Site, now_ms: u64) -> Checked {
        let result = self.run(site, now_ms);
        result
            .map_err(|it| format!("a clone of the cluster failed: {it}"))
            .or_violation("recover.works")?;
        for machine in self.machines().filter(|it| it.is_up()) {
            let (history, node) = (&mut site.history, &machine.process().node);
            let (applied, view, is_settled) =
                (node.applied().0, node.view(), !node.has_apply_backlog());
            if history.last_index() >= applied {
                continue;
            }
            let entries = machine.copy_log((history.last_index() + 1, applied), u64::MAX);
            entries
                .into_iter()
                .flatten()
                .for_each(|it| history.append(it));
            if is_settled && history.last_index() == applied {
                let compared =
                    history.compare_keys(&view, view.revision().0, history.revision(applied));
                compared
                    .map_err(|it| format!("in a clone of the cluster, {it}"))
                    .or_violation("state.content")?;
            }
        }
        Ok(())
    }

    fn run(&mut self, site: &mut Site, now_ms: u64) -> Progress<()> {
        let now_ns = now_ms * MILLISECOND;
        for (_, id, command) in site.commands.extract_if(.., |it| it.0 <= now_ms) {
            let solo = self.0.iter_mut().find(|it| it.machine.id == id);
            execute(
                solo.expect("the member exists"),
                &site.setup,
                now_ns,
                command,
            )?;
        }
        while step_together(&mut self.0, now_ns)? {}
        self.0.iter_mut().for_each(|it| it.now_ns = now_ns);
        Ok(())
    }
}

fn execute(solo: &mut Solo, setup: &Setup, now_ns: u64, command: Command) -> Progress<()> {
    match (command, solo.machine.is_up()) {
        (Command::SetIsolated(is_isolated), _) => solo.is_isolated = is_isolated,
        (Command::Start, false) => {
            // The history is read from the WAL, so the WAL must not be purged within a tick.
            let config = Config {
                checkpoint_bytes_min: 1 << 40,
                quota_bytes: -1,
                ..setup.node_config(solo.machine.id, &solo.machine, 0)
            };
            let startup = solo.machine.open(config, &setup.initial_members)?;
            solo.boot(now_ns, startup);
        }
        (Command::Start, true) | (_, false) => {}
        (Command::LosePower, true) => {
            solo.stop();
            solo.machine.disk = solo.machine.disk.lose_power();
        }
        (Command::SetPaused(is_paused), true) => solo.machine.is_paused = is_paused,
        (Command::Propose(request), true) => {
            solo.begin_proposal(|it| {
                *it = pb::InternalRaftRequest {
                    header: it.header.take(),
                    ..*request
                }
            });
        }
        (Command::TransferLeadership(to), true) => {
            solo.machine
                .request(solo.now_ns, |_| Request::TransferLeader(to));
        }
    }
    Ok(())
}
