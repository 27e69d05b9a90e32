//! Memory limits. `monitor` rejects writes before a cgroup limit or an rlimit is reached. This file
//! keeps the member's memory from being swapped out, for `--memory-mlock`.
//!
//! Pages are kept once they were touched: what is only reserved (stacks, heaps that may grow) costs nothing. The data
//! grow, and an allocation beyond a limit of locked memory ends the process, so that a limit is refused at the start.

mod cgroup;
mod limits;
pub(crate) mod monitor;
mod policy;

use std::fs;

/// What `/proc/self/limits` calls the limit.
const MEMLOCK_LIMIT: &str = "Max locked memory";
/// The capability that lifts it, by its number: `CAP_IPC_LOCK`.
const CAP_IPC_LOCK: u32 = 14;

/// Locks all memory, that of now and that to come.
///
/// # Errors
/// In words for the operator.
#[cfg(target_os = "linux")]
pub(crate) fn lock() -> Result<(), String> {
    use rustix::mm::{MlockAllFlags, mlockall};

    check()?;
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
        .map_err(|error| format!("mlock error: {error}"))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn lock() -> Result<(), String> {
    Err("mlock error: --memory-mlock is supported only on Linux".to_owned())
}

/// Whether this process may lock as much memory as it likes.
///
/// # Errors
/// With what forbids it, and what to do.
pub fn check() -> Result<(), String> {
    let read = |path| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    let (limits, status) = (read("/proc/self/limits")?, read("/proc/self/status")?);
    permitted(&limits, &status)
}

fn permitted(limits: &str, status: &str) -> Result<(), String> {
    let limit = limits
        .lines()
        .find_map(|line| line.strip_prefix(MEMLOCK_LIMIT))
        .and_then(|values| values.split_whitespace().next())
        .unwrap_or("unknown");
    let capabilities = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(0);
    if limit == "unlimited" || capabilities >> CAP_IPC_LOCK & 1 == 1 {
        return Ok(());
    }
    Err(format!(
        "mlock error: locked memory is limited to {limit} bytes, which the data may outgrow; \
         remove the limit (ulimit -l unlimited, or LimitMEMLOCK=infinity in the systemd unit) or \
         grant the CAP_IPC_LOCK capability"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_of_locked_memory_is_refused_unless_a_capability_lifts_it() {
        let limits = |limit: &str| {
            format!(
                "Max processes  7 7 processes\nMax locked memory         {limit}  unlimited  bytes\n"
            )
        };
        let status = |mask: &str| format!("Name:\tquorate\nCapEff:\t{mask}\n");
        let (none, some) = (status("0000000000000000"), status("0000000000004000"));
        assert_eq!(permitted(&limits("unlimited"), &none), Ok(()));
        assert_eq!(permitted(&limits("8388608"), &some), Ok(()));
        let error = permitted(&limits("8388608"), &none).unwrap_err();
        assert!(error.contains("limited to 8388608 bytes"), "{error}");
        assert!(
            permitted("", "").is_err(),
            "what is not known is no permission"
        );
    }
}
