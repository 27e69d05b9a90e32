//! Administers a single-member cluster: downgrades it, renews a lease, adds a member and edits
//! permissions.
//!
//! Each change is validated as in the server's services, and must survive a restart.

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::machine::node::{ETCD_VERSION, Status};
use quorate_core::maintenance::offline;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{LeaseId, MemberId};
use quorate_core::protocol::interface::{MembersChange, Request, Response};
use quorate_core::state::auth::Identity;
use quorate_core::state::member::version::{check_downgrade, downgrade_target, major_minor};
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::membershippb::DowngradeInfoSetRequest;

use super::peer_urls::PeerUrl;
use super::{Drill, step};
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::clients::workload::call::Reply;
use crate::engine::recovery::solo::{Progress, Solo};

/// The ID of the learner that a drill adds. It never starts.
pub(super) const LEARNER: MemberId = MemberId(2);
const URL_UPDATES: usize = 8;
/// The number of roles that the drill's user gets. The core merges the permissions of a user's
/// roles only if there are more than four.
const ROLES: u8 = 6;
const USER: &str = "drill";

impl Drill<'_> {
    /// Restarts the member from a new checkpoint.
    pub(super) fn restart(&mut self, solo: &mut Solo) -> Checked {
        succeed("a checkpoint", solo.request(Request::Checkpoint))?;
        solo.stop();
        let startup = self.open(&mut solo.machine)?;
        step("a restart", solo.start(startup))
    }

    /// Starts a downgrade by one minor version, and cancels it after a restart.
    pub(super) fn downgrade(&mut self, solo: &mut Solo) -> Checked {
        let current @ (major, minor) = major_minor(ETCD_VERSION).expect("the version is valid");
        step("an upgrade", solo.wait_for("upgrade", is_current))?;
        let target = format!("{major}.{}.0", minor - 1);
        let validate = |text: &str, solo: &Solo| {
            let downgrade = solo.node().status().downgrade;
            check_downgrade(current, downgrade_target(text)?, downgrade.as_ref())
        };
        let (invalid, too_far) = (format!("{target}+?"), format!("{major}.{}", minor - 2));
        let is_right = validate(&target, solo).is_ok()
            && validate(&invalid, solo) == Err(RequestError::WrongDowngradeVersionFormat)
            && validate(&too_far, solo) == Err(RequestError::InvalidDowngradeTargetVersion);
        self.expect_response(is_right, "a downgrade target was validated wrongly")?;

        let (enabled, ver) = (true, target.clone());
        let enable = DowngradeInfoSetRequest { enabled, ver };
        succeed(
            "a downgrade",
            solo.propose(|it| it.downgrade_info_set = Some(enable)),
        )?;
        let is_ready = |status: &Status| status.is_ready_for_downgrade;
        step(
            "a downgrade",
            solo.wait_for("get ready for the older version", is_ready),
        )?;
        let format = step(
            "a downgrade",
            offline::storage_format(&mut solo.machine.disk),
        )?;
        let is_readable = format.storage_version.as_ref() == Some(&target);
        self.expect(
            is_readable,
            "a downgrade left a checkpoint that the older version refuses",
        )?;

        self.restart(solo)?;
        let is_kept = solo.node().status().cluster_version.as_ref() == Some(&target)
            && validate(&target, solo) == Err(RequestError::DowngradeInProcess);
        self.expect(is_kept, "a restart lost a downgrade in progress")?;
        let cancel = DowngradeInfoSetRequest::default();
        succeed(
            "canceling a downgrade",
            solo.propose(|it| it.downgrade_info_set = Some(cancel)),
        )?;
        step(
            "canceling a downgrade",
            solo.wait_for("upgrade", is_current),
        )
    }

    /// Renews a lease whose remaining TTL is in the log. The renewal must clear that TTL, or the
    /// next leader would expire the lease early.
    pub(super) fn renew_checkpointed_lease(&mut self, solo: &mut Solo) -> Checked {
        let (id, ttl, remaining_ttl) = (i64::MAX, 600, 100);
        let grant = pb::LeaseGrantRequest { id, ttl };
        let granted = solo.propose(|it| it.lease_grant = Some(grant));
        if let Ok(Err(RequestError::NoSpace | RequestError::Corrupt)) = granted {
            return Ok(());
        }
        succeed("a lease grant", granted)?;
        let checkpoints = vec![pb::LeaseCheckpoint { id, remaining_ttl }];
        let checkpoint = pb::LeaseCheckpointRequest { checkpoints };
        succeed(
            "a lease checkpoint",
            solo.propose(|it| it.lease_checkpoint = Some(checkpoint)),
        )?;
        let id = LeaseId(id);
        succeed("a renewal", solo.request(Request::LeaseRenew(id)))?;
        self.restart(solo)?;
        let query = Request::LeaseTimeToLive { id, keys: false };
        let found = succeed("a TTL query", solo.request(query))?;
        let is_renewed = matches!(&found, Response::LeaseTimeToLive(it) if it.ttl > ttl / 2);
        self.checks.expect(Symptom::LostRenewal, is_renewed, || {
            format!("a restart undid the renewal of a lease: {found:?}")
        })
    }

    /// Adds [`LEARNER`], and tries to give it random peer URLs.
    pub(super) fn add_learner(&mut self, solo: &mut Solo) -> Checked {
        let mut expected = vec!["http://learner:2380".to_owned()];
        let add = MembersChange::Add(MemberRecord {
            id: LEARNER,
            peer_urls: expected.clone(),
            is_learner: true,
            ..MemberRecord::default()
        });
        succeed(
            "adding a learner",
            solo.request(Request::ChangeMembers(add)),
        )?;
        for _ in 0..URL_UPDATES {
            let url = PeerUrl::sample(&mut self.stream);
            let (text, problem) = (&url.text, url.check().err());
            self.checks
                .expect(Symptom::WrongUrlValidation, problem.is_none(), || {
                    format!(
                        "a peer URL was parsed wrongly: {text:?} {}",
                        problem.unwrap_or_default()
                    )
                })?;
            let is_valid = url.canonical.is_some();
            let peer_urls = vec![url.canonical.unwrap_or(url.text)];
            let update = MembersChange::UpdateUrls {
                member: LEARNER,
                peer_urls: peer_urls.clone(),
            };
            let error = step("a URL update", solo.request(Request::ChangeMembers(update)))?.err();
            let is_right = error == (!is_valid).then_some(RequestError::MemberBadURLs);
            self.checks
                .expect(Symptom::WrongUrlValidation, is_right, || {
                    format!("a URL update had the wrong result: {peer_urls:?} gave {error:?}")
                })?;
            if is_valid {
                expected = peer_urls;
            }
        }
        self.restart(solo)?;
        let found = learner(&solo.node().status()).map(|it| it.peer_urls.clone());
        self.checks.expect(
            Symptom::UrlsChangedByRestart,
            found.as_ref() == Some(&expected),
            || format!("a restart changed a member's peer URLs from {expected:?} to {found:?}"),
        )
    }

    /// Gives a user many roles, and compares the server's own permission checks with the results
    /// of applied requests.
    pub(super) fn edit_permissions(&mut self, solo: &mut Solo) -> Checked {
        let add = pb::AuthUserAddRequest {
            name: USER.to_owned(),
            options: Some(UserAddOptions { no_password: true }),
            ..pb::AuthUserAddRequest::default()
        };
        succeed(
            "adding a user",
            solo.propose(|it| it.auth_user_add = Some(add)),
        )?;
        let roles: Vec<_> = (0..ROLES).map(|it| format!("{USER}-{it}")).collect();
        for role in &roles {
            let add = pb::AuthRoleAddRequest { name: role.clone() };
            succeed(
                "adding a role",
                solo.propose(|it| it.auth_role_add = Some(add)),
            )?;
            self.grant(solo, role, Type::Read, "")?;
            let (user, role) = (USER.to_owned(), role.clone());
            let grant = pb::AuthUserGrantRoleRequest { user, role };
            succeed(
                "granting a role",
                solo.propose(|it| it.auth_user_grant_role = Some(grant)),
            )?;
        }
        // Permissions that share a start key can end up as duplicates.
        for _ in 0..8 {
            let kind = *self
                .stream
                .pick(&[Type::Read, Type::Write, Type::Readwrite]);
            let range_end = *self.stream.pick(&["", "z"]);
            self.grant(solo, &roles[0], kind, range_end)?;
        }
        self.restart(solo)?;

        let rules = solo.node().auth().rules();
        let has_roles = rules.user(USER).is_some_and(|user| user.roles == roles);
        self.expect(has_roles, "a restart lost a user's roles")?;
        for user in [USER, "root", "unknown", ""] {
            let (user, revision) = (user.to_owned(), rules.revision());
            let identity = Identity { user, revision };
            let listed = solo.propose(|it| {
                it.header.get_or_insert_default().username = identity.user.clone();
                it.auth_user_list = Some(pb::AuthUserListRequest {});
            });
            let is_admin = step("listing users", listed)?.is_ok();
            let may_use = |key: &str| rules.permit_range(&identity, key.as_bytes(), &[]).is_ok();
            let has_all = is_admin || identity.user == USER;
            let is_right = rules.permit_admin(&identity).is_ok() == is_admin
                && may_use(USER) == is_admin
                && roles[1..].iter().all(|key| may_use(key) == has_all);
            self.checks
                .expect(Symptom::WrongEditedPermission, is_right, || {
                    format!("a permission check was wrong for user {:?}", identity.user)
                })?;
        }
        Ok(())
    }

    /// Grants `role` a range that starts at the role's own name.
    fn grant(
        &mut self,
        solo: &mut Solo,
        role: &str,
        kind: Type,
        range_end: &'static str,
    ) -> Checked {
        let granted = Permission {
            perm_type: kind as i32,
            key: role.to_owned().into(),
            range_end: range_end.into(),
        };
        let rules = solo.node().auth().rules();
        let is_predicted = rules.grant_leaves_stale_permission(role, &granted);
        let (name, perm) = (role.to_owned(), Some(granted.clone()));
        let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
        succeed(
            "a grant",
            solo.propose(|it| it.auth_role_grant_permission = Some(grant)),
        )?;
        let get = pb::AuthRoleGetRequest {
            role: role.to_owned(),
        };
        let found = succeed(
            "reading a role",
            solo.propose(|it| it.auth_role_get = Some(get)),
        )?;
        let is_stale = |it: &Permission| {
            it.range_end == granted.range_end && it.perm_type != granted.perm_type
        };
        let is_wider = matches!(found, Response::RoleGet(it) if it.perm.iter().any(is_stale))
            && kind != Type::Readwrite;
        self.checks.expect(
            Symptom::WrongEditedPermission,
            is_predicted == is_wider,
            || format!("a stale permission was mispredicted for the grant {granted:?}"),
        )
    }

    fn expect_response(&mut self, holds: bool, problem: &str) -> Checked {
        self.checks
            .expect(Symptom::WrongAdministrativeResult, holds, || {
                problem.to_owned()
            })
    }
}

/// Returns whether the cluster version is that of this build.
fn is_current(status: &Status) -> bool {
    status.cluster_version.as_deref().and_then(major_minor) == major_minor(ETCD_VERSION)
}

/// Returns whether the member has published its name and upgraded the cluster.
pub(super) fn is_serving(status: &Status) -> bool {
    status.is_published && is_current(status)
}

pub(super) fn learner(status: &Status) -> Option<&pb::Member> {
    status.members.iter().find(|member| member.id == LEARNER.0)
}

/// Returns the response to a request that must succeed.
pub(super) fn succeed(name: &str, reply: Progress<Reply>) -> Checked<Response> {
    step(name, step(name, reply)?)
}
