//! Reads the memory limits of the process's cgroup and its ancestors, in cgroup v1 and v2.
//!
//! Only memory that the kernel cannot reclaim counts as usage. The page cache does not.

use std::fs;
use std::path::{Path, PathBuf};

use super::policy::Sample;

/// A memory limit of at least this many bytes counts as no limit. cgroup v1 reports "unlimited" as
/// a number just below 2^63.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The mounted cgroup hierarchies in which the memory controller might be enabled.
#[derive(Debug)]
pub(super) struct Cgroups(Vec<Mount>);

#[derive(Debug)]
struct Mount {
    is_v2: bool,
    /// The path of the cgroup that is mounted at `point`. In a container, this cgroup is not
    /// necessarily the root of the hierarchy.
    root: PathBuf,
    point: PathBuf,
}

impl Cgroups {
    /// Parses `/proc/self/mountinfo`.
    pub(super) fn new(mountinfo: &str) -> Self {
        Self(mountinfo.lines().filter_map(Mount::parse).collect())
    }

    /// Returns the memory limit and usage of each cgroup that contains this process and has a
    /// memory limit. `membership` is the text of `/proc/self/cgroup`. `used_bytes` is the size of
    /// the process's anonymous memory.
    pub(super) fn samples(&self, membership: &str, used_bytes: u64) -> Vec<Sample> {
        let mut samples = Vec::new();
        for mount in &self.0 {
            let Some(leaf) = mount.directory(membership) else {
                continue;
            };
            let groups = leaf
                .ancestors()
                .take_while(|it| it.starts_with(&mount.point));
            samples.extend(groups.filter_map(|group| mount.sample(group, used_bytes)));
        }
        samples
    }
}

impl Mount {
    /// Parses a line such as `40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory`.
    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut file_system = file_system.split(' ');
        let is_v2 = match (file_system.next()?, file_system.nth(1)?) {
            ("cgroup2", _) => true,
            ("cgroup", options) if lists_memory(options) => false,
            _ => return None,
        };
        let unescape = |path: &str| path.replace("\\040", " ").replace("\\134", "\\").into();
        let mut paths = mount.split(' ').skip(3).map(unescape);
        Some(Self {
            is_v2,
            root: paths.next()?,
            point: paths.next()?,
        })
    }

    /// Returns the directory of the process's cgroup under this mount. `membership` is the text of
    /// `/proc/self/cgroup`, with lines such as `4:memory:/a` or `0::/a`.
    fn directory(&self, membership: &str) -> Option<PathBuf> {
        let path = membership.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let matches = match self.is_v2 {
                true => controllers.is_empty(),
                false => lists_memory(controllers),
            };
            matches.then_some(Path::new(path))
        })?;
        let relative = path.strip_prefix(&self.root).ok()?;
        (!relative.starts_with("..")).then(|| self.point.join(relative))
    }

    fn sample(&self, group: &Path, used_bytes: u64) -> Option<Sample> {
        let read = |name| fs::read_to_string(group.join(name)).unwrap_or_default();
        let number = |name| read(name).trim().parse::<u64>().ok();
        let (limits, prefix) = if self.is_v2 {
            // Treat `memory.high` as a limit too, because above it the kernel throttles a process
            // almost to a halt.
            ([number("memory.max"), number("memory.high")], "")
        } else {
            // Cgroups above the mount point are not visible. Their limits appear only in
            // `hierarchical_memory_limit`.
            let inherited = (group == self.point)
                .then(|| field(&read("memory.stat"), "hierarchical_memory_limit"));
            (
                [number("memory.limit_in_bytes"), inherited.flatten()],
                "total_",
            )
        };
        let limit_bytes = limits.into_iter().flatten().min()?;
        if limit_bytes >= UNLIMITED_BYTES {
            return None;
        }
        let stat = read("memory.stat");
        let statistic = |name| field(&stat, &format!("{prefix}{name}")).unwrap_or(0);
        // Add up the cgroup's unreclaimable memory. The `anon` counters also include tmpfs files.
        let pinned = ["active_anon", "inactive_anon", "unevictable"].map(statistic);
        let others = pinned.iter().sum::<u64>().saturating_sub(used_bytes);
        // If the cgroup uses swap, do not count the memory of other processes. The kernel can swap
        // their pages out, so such a cgroup can safely stay at its limit.
        let swaps = number("memory.swap.current").unwrap_or_else(|| statistic("swap")) > 0;
        Some(Sample {
            source: "cgroup",
            limit_bytes,
            overhead_bytes: if swaps { 0 } else { others },
            used_bytes,
            cached_bytes: 0,
        })
    }
}

fn lists_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

/// The number after `name` in lines such as `anon 4096` or `VmData: 12 kB`.
pub(super) fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        (words.next()? == name).then(|| words.next()?.parse().ok())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "cgroup cgroup rw,cpu,memory";
    const V2: &str = "cgroup2 cgroup2 rw";

    /// Builds a cgroup tree from `files`, and reads the memory limits of a process that uses 100
    /// bytes. Returns `(limit, other_bytes)` for each cgroup that limits the process. `other_bytes`
    /// is the usage that counts against the limit, excluding the 100 bytes of the process itself.
    fn limits_in(
        kind: &str,
        root: &str,
        membership: &str,
        files: &[(&str, &str)],
    ) -> Vec<(u64, u64)> {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let point = directory.path().display();
        let mountinfo = format!(
            "1 0 0:1 / / rw - ext4 /dev/a rw\n2 1 0:2 {root} {point} rw shared:1 - {kind}\n"
        );
        let samples = Cgroups::new(&mountinfo).samples(membership, 100);
        samples
            .iter()
            .map(|it| (it.limit_bytes, it.overhead_bytes))
            .collect()
    }

    #[test]
    fn v2_limits_of_ancestors_count_and_the_page_cache_does_not() {
        let files = [
            ("a/b/c/memory.max", "max\n"),
            ("a/b/memory.max", "9000\n"),
            ("a/b/memory.high", "8000\n"),
            (
                "a/b/memory.stat",
                "file 7000\ninactive_anon 100\nactive_file 7000\n",
            ),
            ("a/memory.max", "5000\n"),
            ("a/memory.high", "max\n"),
            (
                "a/memory.stat",
                "inactive_anon 300\nactive_anon 20\nunevictable 1\n",
            ),
        ];
        assert_eq!(
            limits_in(V2, "/", "0::/a/b/c\n", &files),
            [(8000, 0), (5000, 221)]
        );
        assert_eq!(limits_in(V2, "/", "0::/../a\n", &files), []);
    }

    #[test]
    fn v1_limits_are_found_in_a_container_that_mounts_only_its_own_cgroup() {
        let stat = "cache 900\nhierarchical_memory_limit 4000\ntotal_active_anon 150\n";
        let files = [
            ("memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory.stat", stat),
        ];
        let membership = "5:pids:/\n4:cpu,memory:/docker/x\n0::/\n";
        assert_eq!(limits_in(V1, "/docker/x", membership, &files), [(4000, 50)]);
        assert_eq!(limits_in(V1, "/docker/x", membership, &files[..1]), []);
    }

    #[test]
    fn other_processes_do_not_count_in_a_cgroup_that_swaps() {
        let files = [
            ("memory.max", "1000\n"),
            ("memory.stat", "active_anon 990\n"),
            ("memory.swap.current", "4096\n"),
        ];
        assert_eq!(limits_in(V2, "/", "0::/\n", &files), [(1000, 0)]);
    }
}
