//! The initial members of a simulated cluster, and their names in reports.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::types::MemberId;
use quorate_core::state::member::member_id;

/// An upper bound on the number of initial members in any run.
const MAX_MEMBERS: u64 = 20;

/// Returns the records of the members `m1` to `m<count>`.
pub(crate) fn initial_members(count: u64) -> Vec<MemberRecord> {
    let member = |number: u64| {
        let peer_urls = vec![format!("http://10.0.0.{number}:2380")];
        MemberRecord {
            id: member_id(&peer_urls, "simulation", None),
            peer_urls,
            name: format!("m{number}"),
            client_urls: Vec::new(),
            is_learner: false,
        }
    };
    (1..=count).map(member).collect()
}

/// Returns a member's display name. An initial member has its own name. A member that joined later
/// is shown as the first four hex digits of its ID.
pub(crate) fn name(member: MemberId) -> String {
    static NAMES: OnceLock<BTreeMap<MemberId, String>> = OnceLock::new();
    let names = NAMES.get_or_init(|| {
        let members = initial_members(MAX_MEMBERS).into_iter();
        members.map(|member| (member.id, member.name)).collect()
    });
    let known = names.get(&member).cloned();
    known.unwrap_or_else(|| format!("{:04x}", member.0 >> 48))
}
