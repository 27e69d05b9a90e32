//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. `ci/semver.sh` checks that no released name is missing.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use crate::retry as patience;
}

#[rustfmt::skip]
pub(crate) mod cluster {
    #[doc(hidden)] pub use crate::cluster::LinkFault as Spoil;
}

#[rustfmt::skip]
pub(crate) mod network {
    #[doc(hidden)] pub use crate::network::LinkQuality as Quality;
    #[doc(hidden)] pub use crate::network::enter_loopback_only as enter_closed;
}

#[rustfmt::skip]
pub(crate) mod retry {
    #[doc(hidden)] pub use crate::retry::WAIT_TIMEOUT as PATIENCE;
    #[doc(hidden)] pub use crate::retry::until_with_attempt_timeout as until_by_attempts;
}

#[rustfmt::skip]
pub(crate) mod server {
    #[doc(hidden)] pub use crate::server::MemberFlags as Seat;
}

#[rustfmt::skip]
pub(crate) mod world {
    #[doc(hidden)] pub use crate::world::SupportedScenario as Doable;
    #[doc(hidden)] pub use crate::world::resolve_scenario as doable;
    #[doc(hidden)] pub use crate::world::RunConfig as Order;
    #[doc(hidden)] pub use crate::world::RunResult as Ran;
}

#[rustfmt::skip]
impl crate::cluster::Cluster {
    #[doc(hidden)] pub fn cut(&mut self, fault_id: usize, links: Option<std::collections::BTreeSet<(usize, usize)>>) { self.set_partition(fault_id, links) }
    #[doc(hidden)] pub fn ended(&mut self, index: usize) -> Option<String> { self.poll_exit(index) }
    #[doc(hidden)] pub fn found(&mut self) -> Result<(), String> { self.bootstrap() }
    #[doc(hidden)] pub fn go_dark(&mut self, index: usize) { self.power_off(index) }
    #[doc(hidden)] pub fn heal_ways(&mut self) { self.heal_network() }
    #[doc(hidden)] pub fn spoil(&mut self, fault_id: usize, fault: Option<(usize, crate::cluster::LinkFault)>) { self.set_link_fault(fault_id, fault) }
}

#[rustfmt::skip]
impl crate::network::Host {
    #[doc(hidden)] pub fn cut_way_to(&self, other: &Self) { self.block_link_to(other) }
    #[doc(hidden)] pub fn hide(&self, is_blocked: bool) { self.block_clients(is_blocked) }
    #[doc(hidden)] pub fn mend_way_to(&self, other: &Self) { self.unblock_link_to(other) }
    #[doc(hidden)] pub fn shape_way_to(&self, other: &Self, quality: crate::network::LinkQuality) { self.set_link_quality_to(other, quality) }
}

#[rustfmt::skip]
impl crate::process::Process {
    #[doc(hidden)] pub fn ended(&mut self) -> Option<std::process::ExitStatus> { self.exit_status() }
    #[doc(hidden)] pub fn last_words(&self) -> String { self.exit_reason() }
    #[doc(hidden)] pub fn run_by(&mut self, command: &[String]) { self.wrap_with(command) }
    #[doc(hidden)] pub fn set_program(&mut self, binary: &std::path::Path) { self.set_binary(binary) }
}
