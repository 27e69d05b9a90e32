//! Runs a member in the foreground. Superseded by `embed`, which leaves the process to its caller.

pub use crate::member::Tuning;
#[cfg(madsim)]
pub use crate::simulated::run;
pub use crate::start_error::StartError;

/// Runs a member until it receives a signal or stops itself.
#[cfg(not(madsim))]
pub fn run(config: &crate::config::Config, arguments: &[String]) -> Result<(), StartError> {
    quorate_daemon::open_files::raise_limit();
    let (member, _) = crate::foreground::serve(config.into(), arguments)?;
    member.join()
}
