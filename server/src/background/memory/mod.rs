//! Memory limits and memory locking.
//!
//! The `monitor` submodule rejects writes before the member's memory use reaches a cgroup limit or
//! an rlimit. This file implements `--memory-mlock`, which keeps the member's memory from being
//! swapped out.
//!
//! Pages are locked when they are first accessed, so reserved but unused stacks and heaps use no
//! RAM. As the store grows, the locked memory could exceed `RLIMIT_MEMLOCK`, and the process would
//! then abort. With `--memory-mlock`, the member therefore starts only if that limit is infinite or
//! the process has the `CAP_IPC_LOCK` capability.

mod cgroup;
mod limits;
pub(crate) mod monitor;
mod policy;

use crate::host::platform;

/// The label of `RLIMIT_MEMLOCK` in `/proc/self/limits`.
const MEMLOCK_LIMIT: &str = "Max locked memory";
/// The bit number of the capability that lifts the limit on locked memory.
const CAP_IPC_LOCK: u32 = 14;

/// Locks the current and future memory of the process into RAM, except for mapped data files.
///
/// # Errors
/// Returns a message for the operator if the process may lock only a limited amount of memory,
/// or if locking fails.
pub(crate) fn lock() -> Result<(), String> {
    check()?;
    platform::lock_memory().map_err(|error| format!("mlock error: {error}"))
}

/// Checks that this process may lock an unlimited amount of memory.
///
/// # Errors
/// Returns a message that names the limit and explains how to remove it.
pub fn check() -> Result<(), String> {
    let read =
        |path| platform::read_proc(path).map_err(|error| format!("mlock error: {path}: {error}"));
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
            "an unknown limit must be rejected"
        );
    }
}
