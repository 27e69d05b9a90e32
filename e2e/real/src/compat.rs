//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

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
    #[doc(hidden)] #[deprecated = "use `LinkQuality`"] pub type Quality = crate::network::LinkQuality;
    #[doc(hidden)] #[deprecated = "use `enter_loopback_only`"] pub fn enter_closed() -> Result<(), String> { crate::network::enter_loopback_only() }
}

#[rustfmt::skip]
pub(crate) mod retry {
    #[doc(hidden)] #[deprecated = "use `WAIT_TIMEOUT`"] pub const PATIENCE: std::time::Duration = crate::retry::WAIT_TIMEOUT;
    #[doc(hidden)] #[deprecated = "use `until_with_attempt_timeout`"] pub async fn until_by_attempts<T>(description: &str, attempt_timeout: std::time::Duration, attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> { crate::retry::until_with_attempt_timeout(description, attempt_timeout, attempt).await }
}

#[rustfmt::skip]
pub(crate) mod server {
    #[doc(hidden)] #[deprecated = "use `MemberFlags`"] pub type Seat<'a> = crate::server::MemberFlags<'a>;
}

#[rustfmt::skip]
pub(crate) mod world {
    #[doc(hidden)] #[deprecated = "use `SupportedScenario`"] pub type Doable = crate::world::SupportedScenario;
    #[doc(hidden)] #[deprecated = "use `resolve_scenario`"] pub fn doable(scenario: &quorate_sim::scenario::Scenario, seed: u64) -> Result<crate::world::SupportedScenario, String> { crate::world::resolve_scenario(scenario, seed) }
    #[doc(hidden)] #[deprecated = "use `RunConfig`"] pub type Order = crate::world::RunConfig;
    #[doc(hidden)] #[deprecated = "use `RunResult`"] pub type Ran = crate::world::RunResult;
}

/// The entry points that take the simulator's released fault plan.
#[doc(hidden)]
#[rustfmt::skip]
pub(crate) mod released_world {
    use std::path::{Path, PathBuf};

    use quorate_sim::{options::{Case, Options}, scenario::Scenario};

    use crate::{internal, world::RunResult};

    #[derive(Clone, Debug)]
    pub struct SupportedScenario { pub options: Options, pub crowd: quorate_sim_clients::workload::ClientWorkload, pub remarks: Vec<&'static str> }
    #[derive(Clone, Debug)]
    pub struct RunConfig { pub seed: u64, pub doable: SupportedScenario, pub binary: PathBuf, pub safety_max: Option<std::time::Duration>, pub directory: PathBuf }

    fn released(it: internal::SupportedScenario) -> SupportedScenario { SupportedScenario { options: it.options.into(), crowd: it.crowd, remarks: it.remarks } }
    fn typed(it: SupportedScenario) -> internal::SupportedScenario { internal::SupportedScenario { options: it.options.into(), crowd: it.crowd, remarks: it.remarks } }
    fn typed_config(it: RunConfig) -> internal::RunConfig { internal::RunConfig { seed: it.seed, scenario: typed(it.doable), binary: it.binary, safety_max: it.safety_max, directory: it.directory } }

    pub fn resolve_scenario(scenario: &Scenario, seed: u64) -> Result<SupportedScenario, String> { internal::resolve_scenario(scenario, seed).map(released) }
    pub fn resolve_case(case: &Case) -> Result<SupportedScenario, String> { internal::resolve_case(&case.clone().into()).map(released) }
    pub fn omissions(case: &Case) -> Vec<String> { internal::omissions(&case.clone().into()) }
    pub fn check_upgrade(scenario: &SupportedScenario) -> Result<(), String> { internal::check_upgrade(&typed(scenario.clone())) }
    pub async fn run(config: &RunConfig) -> Result<RunResult, String> { internal::run(&typed_config(config.clone())).await }
    pub async fn run_upgrade(config: &RunConfig, old_binary: &Path) -> Result<RunResult, String> { internal::run_upgrade(&typed_config(config.clone()), old_binary).await }
}

#[rustfmt::skip]
impl crate::cluster::Cluster {
    #[doc(hidden)] #[deprecated = "use `set_partition`"] pub fn cut(&mut self, fault_id: usize, links: Option<std::collections::BTreeSet<(usize, usize)>>) { self.set_partition(fault_id, links) }
    #[doc(hidden)] #[deprecated = "use `poll_exit`"] pub fn ended(&mut self, index: usize) -> Option<String> { self.poll_exit(index) }
    #[doc(hidden)] #[deprecated = "use `bootstrap`"] pub fn found(&mut self) -> Result<(), String> { self.bootstrap() }
    #[doc(hidden)] #[deprecated = "use `power_off`"] pub fn go_dark(&mut self, index: usize) { self.power_off(index) }
    #[doc(hidden)] #[deprecated = "use `heal_network`"] pub fn heal_ways(&mut self) { self.heal_network() }
    #[doc(hidden)] #[deprecated = "use `set_link_fault`"] pub fn spoil(&mut self, fault_id: usize, fault: Option<(usize, crate::cluster::LinkFault)>) { self.set_link_fault(fault_id, fault) }
}

#[rustfmt::skip]
impl crate::network::Host {
    #[doc(hidden)] #[deprecated = "use `block_link_to`"] pub fn cut_way_to(&self, other: &Self) { self.block_link_to(other) }
    #[doc(hidden)] #[deprecated = "use `block_clients`"] pub fn hide(&self, is_blocked: bool) { self.block_clients(is_blocked) }
    #[doc(hidden)] #[deprecated = "use `unblock_link_to`"] pub fn mend_way_to(&self, other: &Self) { self.unblock_link_to(other) }
    #[doc(hidden)] #[deprecated = "use `set_link_quality_to`"] pub fn shape_way_to(&self, other: &Self, quality: crate::network::LinkQuality) { self.set_link_quality_to(other, quality) }
}

#[rustfmt::skip]
impl crate::process::Process {
    #[doc(hidden)] #[deprecated = "use `exit_status`"] pub fn ended(&mut self) -> Option<std::process::ExitStatus> { self.exit_status() }
    #[doc(hidden)] #[deprecated = "use `exit_reason`"] pub fn last_words(&self) -> String { self.exit_reason() }
    #[doc(hidden)] #[deprecated = "use `wrap_with`"] pub fn run_by(&mut self, command: &[String]) { self.wrap_with(command) }
    #[doc(hidden)] #[deprecated = "use `set_binary`"] pub fn set_program(&mut self, binary: &std::path::Path) { self.set_binary(binary) }
}

#[rustfmt::skip]
impl crate::world::RunResult {
    #[doc(hidden)] pub fn failure(&self) -> Option<quorate_sim::run::Failure> { self.violation.as_ref().map(|it| quorate_sim::run::Failure { checker: it.property.to_owned(), message: it.detail.clone() }) }
}
