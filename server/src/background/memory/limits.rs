//! Samples the process's memory usage under its cgroup limits and rlimits.
//!
//! Limits are read again for each sample, because they can change while the member runs.

use rustix::process::{Resource, getrlimit};

use super::cgroup::{Cgroups, field};
use super::policy::Sample;
use crate::host::{allocator, platform};

/// An estimate of the heap memory that the allocator has reserved in partly used pages, but that
/// was never touched. Such memory is not resident, but it counts against rlimits. About 65 MiB were
/// measured with two IO threads.
const UNTOUCHED_HEAP_BYTES: u64 = 96 << 20;

/// The virtual address space that a restart needs, as a multiple of the data size. Recovery
/// memory-maps the WAL once and the checkpoint file three times. The factor is 5 rather than 4
/// because the checkpoint file is larger than the data that it holds.
const MAPPED_PER_DATA_BYTE: u64 = 5;

/// Samples memory usage against the process's cgroup limits and rlimits.
#[derive(Debug)]
pub(super) struct Limits {
    cgroups: Cgroups,
}

impl Limits {
    pub(super) fn new() -> Self {
        let cgroups = Cgroups::new(&read("/proc/self/mountinfo"));
        Self { cgroups }
    }

    /// Returns the memory limit that has the least free space left, together with the member's
    /// usage under that limit. Returns `None` if there is no memory limit. `database_bytes` is the
    /// database size that counts toward the storage quota.
    pub(super) fn sample(&self, database_bytes: u64, keys: u64, key_bytes: u64) -> Option<Sample> {
        let status = read("/proc/self/status");
        let bytes = |name| field(&status, name).map(|kibibytes| kibibytes << 10);
        let resident = bytes("RssAnon:")?;
        let mut samples = self.cgroups.samples(&read("/proc/self/cgroup"), resident);
        let heap = resident + bytes("VmSwap:").unwrap_or(0);
        let maps = MAPPED_PER_DATA_BYTE * database_bytes;
        for (source, resource, counter, used_bytes) in [
            ("RLIMIT_DATA", Resource::Data, "VmData:", heap),
            ("RLIMIT_AS", Resource::As, "VmSize:", heap + maps),
        ] {
            if let Some(limit_bytes) = getrlimit(resource).current {
                // Estimate the memory use outside the heap. `counter` is the kernel's total for the
                // process. It includes all memory that the allocator has reserved for the heap,
                // even memory that has since been freed, so subtract that reserved memory.
                // The host of an embedded member can have its heap in another allocator.
                let reserved = allocator::reserved_bytes().unwrap_or(0).max(heap);
                let overhead_bytes =
                    bytes(counter)?.saturating_sub(reserved) + UNTOUCHED_HEAP_BYTES;
                samples.push(Sample {
                    source,
                    limit_bytes,
                    overhead_bytes,
                    used_bytes,
                    cached_bytes: 0,
                });
            }
        }
        Sample::tightest(
            samples
                .into_iter()
                .map(|it| it.reserving_tombstones(keys, key_bytes)),
        )
    }
}

fn read(path: &str) -> String {
    platform::read_proc(path).unwrap_or_default()
}
