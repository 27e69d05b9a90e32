//! The operator, who grows the cluster, retires members and follows a joiner's instructions.

use quorate_core::boundary::{Input, MembersChange, Request};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::types::{MemberId, Ticket};

use super::{Event, LocalEvent, MILLISECOND_NS, World};
use crate::disaster::component::REJOIN;
use crate::disaster::journal::{Checked, violation};
use crate::machine::Exit;

const INTERVAL_NS: u64 = 400 * MILLISECOND_NS;

impl World {
    /// Repeats each unfinished membership change. Then begins to add the next member, if the others
    /// have all run.
    pub(super) fn operate(&mut self) {
        self.schedule(INTERVAL_NS, Event::Operate);
        for index in 0..self.sites.len() {
            self.continue_change(index);
        }
        let next = self.sites.iter().position(|it| it.machine.is_off);
        let is_idle = self.sites.iter().all(|it| it.change.is_none());
        if let Some(index) = next.filter(|_| is_idle && self.safety.have_all_run()) {
            self.add(index);
        }
    }

    fn continue_change(&mut self, index: usize) {
        let Some(change) = self.sites[index].change.clone() else {
            return;
        };
        let is_listed = self.safety.lists(&self.setup.members[index].peer_urls);
        let is_removal = matches!(change, MembersChange::Remove(_));
        if is_listed != is_removal {
            let name = match is_removal {
                true => "is removed by the operator",
                false => "is added by the operator",
            };
            self.note(index, name, "");
            let site = &mut self.sites[index];
            (site.change, site.machine.is_off) = (None, false);
            self.schedule_local(0, index, LocalEvent::Boot);
        } else if let Some(leader) = self.leader() {
            let ticket = Ticket(self.sites[leader].machine.process_mut().ids.take());
            let request = Request::ChangeMembers(change);
            self.push_input(leader, Input::Request { ticket, request });
        }
    }

    fn add(&mut self, index: usize) {
        let id = MemberId(self.random.next_u64());
        self.sites[index].change = Some(MembersChange::Add(MemberRecord {
            id,
            peer_urls: self.setup.members[index].peer_urls.clone(),
            ..MemberRecord::default()
        }));
    }

    /// Removes a member for good. Its process then starts on an empty disk, and must stay out.
    pub(super) fn retire(&mut self, index: usize) {
        self.lose_disk(index);
        let site = &mut self.sites[index];
        (site.is_retired, site.machine.is_off) = (true, true);
        site.change = Some(MembersChange::Remove(site.machine.id));
        site.machine.end_process(Exit::PowerLoss);
    }

    /// Handles the message of a joiner that has given up.
    pub(super) fn follow_instructions(&mut self, index: usize, message: &str) -> Checked {
        let site = &mut self.sites[index];
        site.has_given_up = true;
        if !site.is_wanted() || site.change.is_some() || !message.contains("no member has its") {
            return Ok(());
        }
        // Between the removal of the old ID and the addition of the new one, only the journal
        // distinguishes this member from one that an operator has removed.
        if !site.data.has_lost_journal {
            let evidence = format!("{site} was dropped from the cluster: {message}");
            return violation("Abandoned rejoin", REJOIN, evidence);
        }
        self.journal
            .count("limit: the journal was lost in the middle of a replacement");
        self.add(index);
        Ok(())
    }
}
