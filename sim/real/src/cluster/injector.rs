//! Injects and undoes a [`Fault`].

use std::process::Command;
use std::time::Duration;

use quorate_testkit::{Process, retry};

use super::Cluster;
use crate::fault::{Fault, MemberFault};
use crate::network::{ClientLink, Link, LinkQuality};
use crate::volume;

impl Cluster {
    /// Starts `fault` without blocking. After an fsync fault, call [`Self::wait_until_injected`].
    pub fn inject(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            Fault::Member(index, fault) => self.inject_into_member(*index, *fault),
            Fault::Links(links, fault) => {
                for &(from, _) in &links.0 {
                    self.host(from)?;
                }
                self.link_faults.push((links.clone(), *fault));
                self.update_links();
                Ok(())
            }
            Fault::ClientLinks(links, fault) => {
                self.client_link_faults.push((links.clone(), *fault));
                self.update_links();
                Ok(())
            }
        }
    }

    /// Waits until `strace` has attached to each member that has an fsync fault.
    pub async fn wait_until_injected(&self) -> Result<(), String> {
        for tracer in self.machines.iter().filter_map(|it| it.tracer.as_ref()) {
            let attached = async || match tracer.log().text() {
                text if text.contains(" attached") => Ok(()),
                text => Err(text),
            };
            retry::until("waiting for strace to attach", attached).await?;
        }
        Ok(())
    }

    /// Ends `fault`. Fails if an fsync fault was not in effect until now.
    pub fn undo(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            Fault::Member(index, fault) => self.undo_on_member(*index, *fault),
            Fault::Links(links, fault) => {
                remove_first(&mut self.link_faults, &(links.clone(), *fault));
                self.update_links();
                Ok(())
            }
            Fault::ClientLinks(links, fault) => {
                remove_first(&mut self.client_link_faults, &(links.clone(), *fault));
                self.update_links();
                Ok(())
            }
        }
    }

    /// Sets the latency, loss and bandwidth of the links that no fault affects.
    pub(crate) fn set_base_quality(&mut self, quality: LinkQuality) {
        self.base_quality = Some(quality);
        self.update_links();
    }

    fn inject_into_member(&mut self, index: usize, fault: MemberFault) -> Result<(), String> {
        match fault {
            MemberFault::Kill => self.kill_member(index),
            MemberFault::Terminate => self.terminate(index),
            MemberFault::PowerOff => {
                self.host(index)?;
                self.power_off(index);
            }
            MemberFault::Pause => self.members[index].pause(true),
            MemberFault::SlowFsync(delay) if self.traced_fsync.is_some() => {
                self.machines[index].slow_fsync = Some(delay);
                self.trace_fsync(index)?;
            }
            MemberFault::SlowFsync(delay) => {
                self.attach_tracer(index, &format!("delay_enter={}ms", delay.as_millis()))?
            }
            MemberFault::FailedFsync => self.attach_tracer(index, "error=EIO")?,
            MemberFault::FullDisk(free_bytes) => self.set_free_space(index, Some(free_bytes))?,
            MemberFault::SlowClientLink(mbit_per_second) => {
                let link = ClientLink::new(self.host(index)?, mbit_per_second)?;
                self.machines[index].client_link = Some(link);
            }
        }
        Ok(())
    }

    fn undo_on_member(&mut self, index: usize, fault: MemberFault) -> Result<(), String> {
        match fault {
            MemberFault::Kill | MemberFault::PowerOff => self.restart(index)?,
            MemberFault::Terminate => {
                self.kill_member(index);
                self.restart(index)?;
            }
            MemberFault::Pause => self.members[index].pause(false),
            MemberFault::SlowFsync(_) if self.traced_fsync.is_some() => {
                self.machines[index].slow_fsync = None;
                self.trace_fsync(index)?;
            }
            MemberFault::SlowFsync(_) => self.detach_tracer(index)?,
            MemberFault::FailedFsync => {
                let detached = self.detach_tracer(index);
                // A member exits after a failed fsync, and `strace` with it.
                if self.members[index].exit_status().is_none() {
                    detached?;
                }
                self.kill_member(index);
                self.restart(index)?;
            }
            MemberFault::FullDisk(_) => self.set_free_space(index, None)?,
            MemberFault::SlowClientLink(_) => self.machines[index].client_link = None,
        }
        Ok(())
    }

    /// Gives a member's current process its fsync latency, if an attached `strace` provides that.
    pub(super) fn trace_fsync(&mut self, index: usize) -> Result<(), String> {
        let Some(normal) = self.traced_fsync else {
            return Ok(());
        };
        if self.members[index].process_id().is_none() {
            return Ok(());
        }
        // An fsync that the previous tracer delays completes now.
        self.machines[index].tracer = None;
        let delay = self.machines[index].slow_fsync.unwrap_or(normal);
        self.attach_tracer(index, &format!("delay_enter={}us", delay.as_micros()))
    }

    /// Applies `action` to every fsync. Uses `strace`, because it works for any server binary.
    fn attach_tracer(&mut self, index: usize, action: &str) -> Result<(), String> {
        let member = &self.members[index];
        let pid = member.process_id().expect("the member was started");
        let arguments = format!(
            "-f -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:{action} -p {pid}"
        );
        let mut strace = Command::new("strace");
        strace.args(arguments.split(' '));
        let log = member.log().path().with_extension("strace");
        self.machines[index].tracer = Some(Process::try_spawn(&mut strace, &log)?);
        Ok(())
    }

    fn detach_tracer(&mut self, index: usize) -> Result<(), String> {
        let tracer = self.machines[index].tracer.take();
        let mut tracer = tracer.expect("the fault is active");
        match tracer.exit_status() {
            Some(_) => Err(format!("strace exited early: {}", tracer.log().text())),
            None => Ok(()),
        }
    }

    fn set_free_space(&self, index: usize, free_bytes: Option<u64>) -> Result<(), String> {
        match &self.machines[index].volume {
            Some(disk) => volume::set_free_space(disk, free_bytes),
            None => Err(format!("{} has no volume to fill", self[index].name)),
        }
    }

    /// Reconfigures every link from the active link faults and the powered-off machines.
    pub(super) fn update_links(&self) {
        let machines = self.machines.iter().enumerate();
        let hosts = machines.filter_map(|(index, it)| Some((index, it.host.as_ref()?)));
        for (from, host) in hosts.clone() {
            host.block_clients(self.machines[from].is_powered_off);
            for traffic in &self.deployment.traffic {
                host.set_client_link(traffic.region, self.client_link(traffic.region, from));
            }
            for (to, peer) in hosts.clone().filter(|(to, _)| *to != from) {
                host.set_link_to(peer, self.link(from, to));
            }
        }
    }

    fn link(&self, from: usize, to: usize) -> Link {
        let mut link = Link {
            is_blocked: self.machines[from].is_powered_off || self.machines[to].is_powered_off,
            quality: self.base_quality,
            filter: None,
        };
        let latency = self.latency(self.deployment.region_of(from as u64 + 1), to);
        let latency = self.deployment.topology.as_ref().map(|_| latency);
        for (links, fault) in &self.link_faults {
            if links.0.contains(&(from, to)) {
                fault.apply(&mut link, latency);
            }
        }
        link
    }

    fn client_link(&self, region: usize, member: usize) -> Link {
        let mut link = Link {
            is_blocked: self.machines[member].is_powered_off,
            ..Link::default()
        };
        for (links, fault) in &self.client_link_faults {
            if links.contains(&(region, member)) {
                fault.apply(&mut link, Some(self.latency(region, member)));
            }
        }
        link
    }

    /// Returns the mean one-way latency between a region and a member.
    fn latency(&self, region: usize, member: usize) -> Duration {
        Duration::from_nanos(self.deployment.latency(region, member as u64 + 1).rtt_ns / 2)
    }
}

fn remove_first<T: PartialEq>(active: &mut Vec<T>, fault: &T) {
    let position = active.iter().position(|it| it == fault);
    active.remove(position.expect("the fault is active"));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quorate_sim::case::plan::Direction;

    use super::*;
    use crate::cluster::State;
    use crate::fault::{LinkFault, Links};
    use crate::server::Server;

    /// Starts two members on loopback, with a shell script in place of the server.
    fn start_cluster(directory: &Path) -> Cluster {
        let server = Server::new(Path::new("sh"), &[]).unwrap();
        let mut cluster = Cluster::new(&server, directory, 2, &[]);
        cluster.configure(|_, member| member.with_shell_setup("exec sleep 600"));
        cluster.launch();
        cluster
    }

    #[test]
    fn undo_resumes_a_paused_process_and_replaces_a_stopped_one() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = start_cluster(directory.path());
        for kind in [
            MemberFault::Pause,
            MemberFault::Kill,
            MemberFault::Terminate,
        ] {
            let (fault, before) = (Fault::Member(1, kind), cluster[1].process_id());
            cluster.inject(&fault).unwrap();
            cluster.undo(&fault).unwrap();
            assert_eq!(cluster.state(1), State::Up, "{kind:?}");
            let is_same_process = cluster[1].process_id() == before;
            assert_eq!(is_same_process, kind == MemberFault::Pause, "{kind:?}");
        }
    }

    #[test]
    fn fault_that_would_have_no_effect_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = start_cluster(directory.path());
        for fault in [
            Fault::Links(Links::around(0, 2, Direction::In), LinkFault::Cut),
            Fault::Member(0, MemberFault::PowerOff),
            Fault::Member(0, MemberFault::FullDisk(0)),
        ] {
            assert!(cluster.inject(&fault).is_err(), "{fault:?}");
        }
    }
}
