//! Reads process statistics from `/proc` for each metrics scrape.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::platform::read_proc;

/// A sample of the process's resource usage. A field is `None` if the kernel does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProcessStats {
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) resident_bytes: Option<f64>,
    pub(crate) virtual_bytes: Option<f64>,
    pub(crate) virtual_bytes_max: Option<f64>,
    pub(crate) start_unix_seconds: Option<f64>,
    pub(crate) open_fds: Option<f64>,
    pub(crate) fds_max: Option<f64>,
    pub(crate) network_received_bytes: Option<f64>,
    pub(crate) network_sent_bytes: Option<f64>,
}

/// Returns the soft limit on open files, if the kernel reports it.
pub(crate) fn file_descriptor_limit() -> Option<u64> {
    ProcessStats::read().fds_max.map(|limit| limit as u64)
}

/// `USER_HZ`, the unit of times in `/proc`. It is constant on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

impl ProcessStats {
    pub(crate) fn read() -> Self {
        let limit = |resource| Some(getrlimit(resource).current.unwrap_or(u64::MAX) as f64);
        let fds = fs::read_dir("/proc/self/fd").ok();
        let mut process = Self {
            open_fds: fds.map(|fds| fds.count() as f64),
            fds_max: limit(Resource::Nofile),
            virtual_bytes_max: limit(Resource::As),
            ..Self::default()
        };
        process.read_stat();
        process.read_network();
        process
    }

    fn read_stat(&mut self) {
        let Ok(stat) = read_proc("/proc/self/stat") else {
            return;
        };
        // Field 2 is the command name in parentheses and may contain any character, so parse from
        // field 3.
        let Some((_, rest)) = stat.rsplit_once(')') else {
            return;
        };
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let field = |number: usize| {
            fields
                .get(number - 3)
                .and_then(|field| field.parse::<f64>().ok())
        };
        self.cpu_seconds = field(14)
            .zip(field(15))
            .map(|(user, system)| (user + system) / TICKS_PER_SECOND);
        self.virtual_bytes = field(23);
        self.start_unix_seconds = field(22)
            .zip(boot_unix_seconds())
            .map(|(ticks, boot)| boot + ticks / TICKS_PER_SECOND);
        self.resident_bytes = resident_bytes();
    }

    fn read_network(&mut self) {
        let Ok(netstat) = read_proc("/proc/self/net/netstat") else {
            return;
        };
        let mut lines = netstat
            .lines()
            .filter_map(|line| line.strip_prefix("IpExt: "));
        let (Some(names), Some(values)) = (lines.next(), lines.next()) else {
            return;
        };
        let value = |wanted: &str| {
            let mut pairs = names.split_whitespace().zip(values.split_whitespace());
            pairs.find(|(name, _)| *name == wanted)?.1.parse().ok()
        };
        self.network_received_bytes = value("InOctets");
        self.network_sent_bytes = value("OutOctets");
    }
}

/// Reads the resident set size from `/proc/self/status`. `/proc/self/stat` is not used because it
/// reports the size in pages, and finding the page size would take another system call.
fn resident_bytes() -> Option<f64> {
    let status = read_proc("/proc/self/status").ok()?;
    let kibibytes = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?
        .split_whitespace()
        .next()?;
    Some(kibibytes.parse::<f64>().ok()? * 1024.0)
}

fn boot_unix_seconds() -> Option<f64> {
    let stat = read_proc("/proc/stat").ok()?;
    stat.lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse()
        .ok()
}

#[cfg(all(test, target_os = "linux", not(feature = "portable")))]
mod tests {
    use super::*;

    #[test]
    fn stats_of_this_process_are_plausible() {
        let process = ProcessStats::read();
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        let age = now - process.start_unix_seconds.unwrap();
        assert!((-2.0..3600.0).contains(&age), "started {age} s ago");
        assert!(
            process.resident_bytes.unwrap() > 1e5 && process.virtual_bytes > process.resident_bytes
        );
        assert!(process.open_fds.unwrap() >= 3.0 && process.fds_max >= process.open_fds);
        assert!(process.cpu_seconds.is_some() && process.virtual_bytes_max.is_some());
        assert!(process.network_received_bytes.is_some() && process.network_sent_bytes.is_some());
    }
}
