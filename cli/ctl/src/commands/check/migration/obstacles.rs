//! Finds the conditions that block a migration to Quorate, and advisory notes that do not.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_cli::table::size;
use serde::Serialize;

use super::facts::major_minor;
use super::{InspectedMember, config_file, flags, known_facts, volume};

/// The largest data size that the migration check accepts. Every checkpoint rewrites all data, and
/// no larger store has been tested.
const DATA_BYTES_MAX: i64 = 20 << 30;

/// The data size from which the check reports the memory that a member needs.
const LARGE_DATA_BYTES: i64 = 2 << 30;
/// The memory for the value cache and for requests, as in `quorateutl sizing`.
const BASE_MEMORY_BYTES: u64 = 1300 << 20;
/// The memory to provision for a 60-byte key with two revisions.
const MEMORY_BYTES_PER_KEY: u64 = 1200;

/// The etcd 3 minor versions whose members Quorate can replace in place.
const SUPPORTED_MINORS: std::ops::RangeInclusive<u64> = 5..=7;

/// A migration blocker or an advisory note.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Obstacle {
    /// Names of the affected members; empty if the obstacle concerns the whole cluster.
    pub(super) members: Vec<String>,
    #[serde(rename = "what")]
    pub(super) problem: String,
    pub(super) remedy: String,
    /// Whether the remedy must be applied before migrating.
    pub(super) blocks: bool,
}

/// Groups identical obstacles, so that each is reported once. The key is
/// `(is_advisory, problem, remedy)`, and the value lists the names of the affected members.
#[derive(Debug, Default)]
struct ObstacleMap(BTreeMap<(bool, String, String), Vec<String>>);

impl ObstacleMap {
    /// Records an obstacle unless it is already present. Returns its list of affected members, to
    /// which the caller can add a name.
    fn add(&mut self, blocks: bool, problem: impl Into<String>, remedy: &str) -> &mut Vec<String> {
        // Negate `blocks` so that blockers sort first.
        let key = (!blocks, problem.into(), remedy.to_owned());
        self.0.entry(key).or_default()
    }
}

/// Returns all obstacles to a migration, whether they concern individual members or the whole
/// cluster. Obstacles that block the migration come before advisory notes.
pub(super) fn find(members: &[InspectedMember]) -> Vec<Obstacle> {
    let mut notes = ObstacleMap::default();
    for member in members {
        check_member(member, &mut notes);
        check_config_file(member, &mut notes);
    }
    check_cluster(members, &mut notes);
    let notes = notes.0.into_iter();
    let notes = notes.map(|((is_advisory, problem, remedy), members)| Obstacle {
        members,
        problem,
        remedy,
        blocks: !is_advisory,
    });
    notes.collect()
}

fn check_member(member: &InspectedMember, notes: &mut ObstacleMap) {
    let mut add = |blocks: bool, problem: &str, remedy: &str| {
        let members = notes.add(blocks, problem, remedy);
        members.push(member.display_name());
    };
    for finding in &member.findings {
        add(finding.is_critical, &finding.problem, &finding.remedy);
    }
    let Some(facts) = member.facts.as_ref().filter(|facts| !facts.is_quorate) else {
        return;
    };
    if member.is_learner() {
        let remedy = "none needed if it should stay a learner; otherwise run \
                      `quoratectl member promote` or `member remove`";
        add(false, "is a learner, so the plan migrates it first", remedy);
    }
    let version = &facts.status.version;
    match facts.version() {
        Some((3, minor)) if SUPPORTED_MINORS.contains(&minor) => {}
        Some(newer) if newer > (3, *SUPPORTED_MINORS.end()) => {
            let remedy = "downgrade the cluster to 3.7: run `etcdctl downgrade enable 3.7`, then \
                          restart each member with etcd 3.7";
            add(true, &format!("etcd {version} is too new"), remedy);
        }
        Some((3, 4)) => {
            let remedy = "upgrade to etcd 3.5 first, or stop all members and then start quorate on \
                          each data directory";
            add(true, &format!("etcd {version} is too old"), remedy);
        }
        _ => {
            let remedy = "upgrade to etcd 3.5 first, one minor version at a time";
            add(true, &format!("etcd {version} is too old"), remedy);
        }
    }
    if facts.status.db_size_in_use > DATA_BYTES_MAX {
        let size = size(facts.status.db_size_in_use as u64);
        let problem =
            format!("has {size} of data, which is more than Quorate has been tested with");
        let remedy = "reduce the data to less than 20 GiB: delete unneeded keys, then run \
                      `quoratectl compaction REVISION`";
        add(true, &problem, remedy);
    } else if facts.status.db_size_in_use > LARGE_DATA_BYTES {
        let memory = size(BASE_MEMORY_BYTES + facts.keys.unwrap_or(0) * MEMORY_BYTES_PER_KEY);
        let problem = format!("needs about {memory} of memory");
        let remedy = "check the host; `quorateutl sizing --from SNAPSHOT` measures the actual data";
        add(false, &problem, remedy);
    }
    let needed = volume::bytes_needed(facts, member.volume);
    match member.volume.map(|it| it.bytes) {
        Some(bytes) if bytes >= needed => {}
        Some(bytes) => {
            let (bytes, needed) = (size(bytes), size(needed));
            let problem = format!("its volume has {bytes} for data, but Quorate needs {needed}");
            let remedy = "enlarge the volume, or delete keys, compact and defragment";
            add(true, &problem, remedy);
        }
        None => {
            let problem = format!(
                "needs a volume of at least {}, which cannot be checked from here",
                size(needed)
            );
            let remedy = "run this command as root on the member's host, or pass --volume-bytes";
            add(false, &problem, remedy);
        }
    }
    if facts.v2_keys.as_ref().is_some_and(|keys| !keys.is_empty()) {
        let problem = "has keys in the v2 API, so Quorate, like etcd 3.6, would refuse to start";
        let remedy = "move the v2 clients and their keys to the v3 API, turn the v2 API off, and \
                      start Quorate with --v2-deprecation=write-only-skip-check";
        add(true, problem, remedy);
    }
    let Some(arguments) = facts.command_line.as_deref().and_then(|line| line.get(1..)) else {
        return add(
            false,
            "its flags cannot be checked, because /debug/vars does not report its command line",
            "start quorate with the same flags, environment variables and configuration files as \
             etcd",
        );
    };
    for flag in flags::rejected(arguments) {
        let problem = format!(
            "runs with --{flag}, but Quorate, like etcd 3.6, has no v2 API and no v2 proxy"
        );
        let remedy = "move the v2 clients to the v3 API, then restart etcd without the flag";
        add(true, &problem, remedy);
    }
    let (_, dropped) = flags::for_restart(arguments);
    if !dropped.is_empty() {
        let dropped = dropped.join(", --");
        let problem = format!("--{dropped} must not be passed when the member restarts");
        let remedy = "remove from the service configuration, as the commands below do";
        add(false, &problem, remedy);
    }
    let ignored = flags::ignored(arguments);
    if !ignored.is_empty() {
        let problem = format!("Quorate accepts but ignores --{}", ignored.join(", --"));
        let remedy = "none needed; see docs/reference/compatibility.md";
        add(false, &problem, remedy);
    }
}

fn check_config_file(member: &InspectedMember, notes: &mut ObstacleMap) {
    let facts = member.facts.as_ref();
    let Some(path) = facts.and_then(|it| flags::config_file(it.command_line.as_ref()?)) else {
        return;
    };
    let mut add = |blocks: bool, problem: String, remedy: &str| {
        let members = notes.add(blocks, problem, remedy);
        members.push(member.display_name());
    };
    let Some(findings) = config_file::findings(path, &member.name) else {
        let problem = format!("its configuration file {path} cannot be checked from here");
        let remedy = "run this command on the member's host, as a user who can read the file";
        return add(false, problem, remedy);
    };
    for finding in findings {
        let (key, cause) = (&finding.key, finding.problem);
        let problem = match finding.is_fatal {
            true => format!("Quorate does not support {key} in {path}, and will not start"),
            false => format!("the security setting {key} in {path} has no effect ({cause})"),
        };
        add(finding.is_fatal, problem, finding.remedy);
    }
}

fn check_cluster(members: &[InspectedMember], notes: &mut ObstacleMap) {
    let known = || known_facts(members);
    let mut versions: Vec<_> = known()
        .filter(|facts| !facts.is_quorate)
        .filter_map(|facts| facts.version())
        .collect();
    versions.sort_unstable();
    versions.dedup();
    if let [lowest, .., highest] = versions[..] {
        notes.add(
            true,
            format!(
                "the cluster mixes etcd {}.{} and {}.{}",
                lowest.0, lowest.1, highest.0, highest.1
            ),
            "finish the upgrade or downgrade, so that all members run the same minor version",
        );
    }
    let target = known().find_map(|facts| {
        let downgrade = facts.status.downgrade_info.as_ref()?;
        downgrade.enabled.then(|| downgrade.target_version.clone())
    });
    // A downgrade in progress does not always block the migration, because a rollback from Quorate
    // to an older etcd also starts a downgrade. Report a blocker only if some etcd member does not
    // yet run the version that the downgrade targets.
    if let Some(target) = target
        && versions
            .iter()
            .any(|version| Some(*version) != major_minor(&target))
    {
        notes.add(
            true,
            format!("a downgrade to {target} is in progress"),
            "finish the downgrade, or run `quoratectl downgrade cancel`",
        );
    }
    let views: BTreeSet<_> = known().filter_map(|it| it.membership.as_ref()).collect();
    if views.len() > 1 {
        notes.add(
            true,
            "the members disagree about the membership",
            "wait for any membership change to complete; otherwise compare `quoratectl member \
             list --consistency s` on each endpoint, and replace the member that differs",
        );
    }
    let auth_revisions: BTreeSet<_> = known().filter_map(|it| it.auth_revision).collect();
    if auth_revisions.len() > 1 {
        notes.add(
            false,
            "the members have different auth revisions, so with auth enabled they may reject \
             different writes",
            "replace the members whose etcd_debugging_auth_revision differs from the leader's",
        );
    }
    if known().any(|facts| !facts.is_quorate) {
        notes.add(
            false,
            "a copy of member/snap/db from a running member will lack recent writes, unlike on etcd",
            "change any backup job that copies this file to run `quoratectl snapshot save`",
        );
    }
    let voters = members.iter().filter(|member| !member.is_learner()).count();
    if voters < 3 {
        notes.add(
            false,
            format!(
                "with only {voters} voting member(s), the cluster is unavailable while one \
                 restarts"
            ),
            "add members before migrating (`quoratectl member add --learner`, then `member \
             promote`), or accept a few seconds of downtime",
        );
    }
}
