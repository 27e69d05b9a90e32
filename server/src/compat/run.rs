//! Runs a member in the foreground. Superseded by `embed`, which leaves the process to its caller.

use super::config::Config;
pub use crate::config::tuning::Tuning;
pub use crate::lifecycle::start_error::StartError;

/// Runs a member until it receives a signal or stops itself.
#[cfg(not(madsim))]
pub fn run(config: &Config, arguments: &[String]) -> Result<(), StartError> {
    quorate_daemon::open_files::raise_limit();
    let (member, _) = crate::program::foreground::serve(config.into(), arguments)?;
    member.join()
}

/// Runs a member on a simulated machine until it receives a signal or stops itself.
#[cfg(madsim)]
pub async fn run<D>(config: Config, tuning: Tuning, disk: D) -> Result<(), StartError>
where
    D: quorate_core::disk::Disk + Clone + 'static,
{
    let mut config = crate::config::MemberConfig::from(&config);
    config.tuning = tuning;
    crate::simulated::run_member(config, disk).await
}
