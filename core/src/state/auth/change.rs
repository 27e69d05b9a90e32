//! Applies auth requests from the Raft log: user and role changes, logins and queries.
//!
//! The caller has already checked permissions. Errors follow etcd's precedence, and a rejected
//! request changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, Role, User, UserAddOptions};
use quorate_proto::{errors, etcdserverpb as pb};

use super::rules::has_role;
use super::{Auth, ROOT, Rules, TokenChange, ranges};
use crate::primitives::error::RequestError;
use crate::primitives::types::Index;
use crate::state::response::Response;

/// Standard base64, except that it ignores unused bits in the last character, as Go does.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// The result of an auth request, or `None` if the request is not an auth request.
type Outcome = Option<Result<Response, RequestError>>;

impl Auth {
    /// Applies the auth request in the entry at `index`, using `header` for the response.
    pub(crate) fn apply(
        &mut self,
        index: Index,
        header: pb::ResponseHeader,
        request: &pb::InternalRaftRequest,
    ) -> Outcome {
        if let Some(result) = self.apply_query(index, header, request) {
            return Some(result);
        }
        if !is_change(request) {
            return None;
        }
        let changed = self.update(|rules| Arc::make_mut(rules).change(request))?;
        if changed == Ok(Changed::Yes) {
            self.queue_token_changes(request);
        }
        Some(changed.map(|_| Response::AuthChanged(header)))
    }

    /// Handles the auth requests that change no users, roles or permissions: `Authenticate`,
    /// `AuthStatus`, and the requests that get or list users and roles.
    fn apply_query(
        &mut self,
        index: Index,
        header: pb::ResponseHeader,
        request: &pb::InternalRaftRequest,
    ) -> Outcome {
        let header = Some(header);
        if let Some(authenticate) = &request.authenticate {
            let token = self.authenticate(index, authenticate);
            return Some(
                token.map(|token| {
                    Response::Authenticate(pb::AuthenticateResponse { header, token })
                }),
            );
        }
        let rules = &self.rules;
        if request.auth_status.is_some() {
            return Some(Ok(Response::AuthStatus(pb::AuthStatusResponse {
                header,
                enabled: rules.is_enabled(),
                auth_revision: rules.revision,
            })));
        }
        if let Some(get) = &request.auth_user_get {
            return Some(rules.existing_user(&get.name).map(|user| {
                let roles = user.roles.clone();
                Response::UserGet(pb::AuthUserGetResponse { header, roles })
            }));
        }
        if request.auth_user_list.is_some() {
            let users = names(&rules.users);
            let response = pb::AuthUserListResponse { header, users };
            return Some(Ok(Response::UserList(response)));
        }
        if let Some(get) = &request.auth_role_get {
            return Some(rules.existing_role(&get.role).map(|role| {
                let perm = reported_permissions(role);
                Response::RoleGet(pb::AuthRoleGetResponse { header, perm })
            }));
        }
        if request.auth_role_list.is_some() {
            let roles = names(&rules.roles);
            let response = pb::AuthRoleListResponse { header, roles };
            return Some(Ok(Response::RoleList(response)));
        }
        None
    }

    /// Issues a token. The member that proposed the request has already verified the password.
    ///
    /// The token ends with a Raft index. A member must have applied that index before it validates
    /// the token. As in etcd, the index is that of the entry just before this request.
    fn authenticate(
        &mut self,
        index: Index,
        request: &pb::InternalAuthenticateRequest,
    ) -> Result<String, RequestError> {
        if !self.rules.is_enabled() {
            return Err(RequestError::AuthNotEnabled);
        }
        let user = self.rules.user(&request.name);
        if user.is_none_or(is_without_password) {
            return Err(RequestError::AuthFailed);
        }
        let token = format!("{}.{}", request.simple_token, index.0.saturating_sub(1));
        // A simple token is a random prefix (`simple_token`) followed by a Raft index. The prefix
        // is empty if the proposing member issues JWTs. In that case, do not register the token,
        // because a bare Raft index is easy to guess.
        if !request.simple_token.is_empty() {
            self.token_changes.push(TokenChange::Assigned {
                token: token.clone(),
                user: request.name.clone(),
            });
        }
        Ok(token)
    }

    fn queue_token_changes(&mut self, request: &pb::InternalRaftRequest) {
        let change = if let Some(delete) = &request.auth_user_delete {
            TokenChange::UserChanged(delete.name.clone())
        } else if let Some(change) = &request.auth_user_change_password {
            TokenChange::UserChanged(change.name.clone())
        } else if request.auth_disable.is_some() {
            TokenChange::AllVoid
        } else {
            return;
        };
        self.token_changes.push(change);
    }
}

/// Returns whether `request` changes users or roles, or enables or disables authentication.
pub(super) fn is_change(request: &pb::InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
        || request.auth_role_delete.is_some()
}

type ChangeResult = Result<Changed, RequestError>;

/// Whether a successful auth request changed the auth state (`Rules`), such as the users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Changed {
    Yes,
    /// The users, roles and auth settings were already in the requested state.
    No,
}

impl Rules {
    /// Applies the auth change in `request` to `self`. Returns `None` if `request` is not an auth
    /// change. There is no rollback, so each change must validate the request before it modifies
    /// anything.
    fn change(&mut self, request: &pb::InternalRaftRequest) -> Option<ChangeResult> {
        if request.auth_enable.is_some() {
            return Some(self.enable());
        }
        if request.auth_disable.is_some() && !self.is_enabled() {
            return Some(Ok(Changed::No));
        }
        let changed = self
            .change_users(request)
            .or_else(|| self.change_roles(request))?;
        if changed == Ok(Changed::Yes) {
            self.revision += 1;
        }
        Some(changed)
    }

    /// Enables authentication. Unlike every other change, this does not increment the auth
    /// revision.
    fn enable(&mut self) -> ChangeResult {
        if self.is_enabled() {
            return Ok(Changed::No);
        }
        let root = self.user(ROOT).ok_or(RequestError::RootUserNotExist)?;
        if !has_role(root, ROOT) {
            return Err(RequestError::RootRoleNotExist);
        }
        self.enabled = Some(true);
        Ok(Changed::Yes)
    }

    fn change_users(&mut self, request: &pb::InternalRaftRequest) -> Option<ChangeResult> {
        if request.auth_disable.is_some() {
            self.enabled = Some(false);
            return Some(Ok(Changed::Yes));
        }
        if let Some(add) = &request.auth_user_add {
            return Some(self.add_user(add));
        }
        if let Some(delete) = &request.auth_user_delete {
            return Some(self.delete_user(&delete.name));
        }
        if let Some(change) = &request.auth_user_change_password {
            return Some(self.change_password(change));
        }
        if let Some(grant) = &request.auth_user_grant_role {
            return Some(self.grant_role(&grant.user, &grant.role));
        }
        if let Some(revoke) = &request.auth_user_revoke_role {
            return Some(self.revoke_role(&revoke.name, &revoke.role));
        }
        None
    }

    fn change_roles(&mut self, request: &pb::InternalRaftRequest) -> Option<ChangeResult> {
        if let Some(add) = &request.auth_role_add {
            return Some(self.add_role(&add.name));
        }
        if let Some(delete) = &request.auth_role_delete {
            return Some(self.delete_role(&delete.role));
        }
        if let Some(grant) = &request.auth_role_grant_permission {
            return Some(self.grant_permission(grant));
        }
        if let Some(revoke) = &request.auth_role_revoke_permission {
            return Some(self.revoke_permission(revoke));
        }
        None
    }

    fn existing_user(&self, name: &str) -> Result<&User, RequestError> {
        self.user(name).ok_or(RequestError::UserNotFound)
    }

    fn existing_role(&self, name: &str) -> Result<&Role, RequestError> {
        self.role(name).ok_or(RequestError::RoleNotFound)
    }

    fn add_user(&mut self, add: &pb::AuthUserAddRequest) -> ChangeResult {
        if add.name.is_empty() {
            return Err(RequestError::UserEmpty);
        }
        if self.user(&add.name).is_some() {
            return Err(RequestError::UserAlreadyExist);
        }
        let mut user = User {
            name: Bytes::copy_from_slice(add.name.as_bytes()),
            options: Some(add.options.unwrap_or(UserAddOptions { no_password: false })),
            ..User::default()
        };
        if !is_without_password(&user) {
            user.password = decode_password_hash(&add.hashed_password)?;
        }
        self.insert_user(user);
        Ok(Changed::Yes)
    }

    fn delete_user(&mut self, name: &str) -> ChangeResult {
        if self.is_enabled() && name == ROOT {
            return Err(RequestError::InvalidAuthMgmt);
        }
        self.remove_user(name).ok_or(RequestError::UserNotFound)?;
        Ok(Changed::Yes)
    }

    fn change_password(&mut self, change: &pb::AuthUserChangePasswordRequest) -> ChangeResult {
        let hash = if is_without_password(self.existing_user(&change.name)?) {
            Bytes::new()
        } else {
            decode_password_hash(&change.hashed_password)?
        };
        self.set_password(&change.name, hash);
        Ok(Changed::Yes)
    }

    /// Grants a role to a user. The `root` role can be granted before it exists.
    fn grant_role(&mut self, name: &str, role: &str) -> ChangeResult {
        let user = self.existing_user(name)?;
        if role != ROOT {
            self.existing_role(role)?;
        }
        let Err(at) = user
            .roles
            .binary_search_by(|existing| existing.as_str().cmp(role))
        else {
            return Ok(Changed::No);
        };
        self.link_role(name, role, at);
        Ok(Changed::Yes)
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> ChangeResult {
        if self.is_enabled() && name == ROOT && role == ROOT {
            return Err(RequestError::InvalidAuthMgmt);
        }
        let user = self.existing_user(name)?;
        if !user.roles.iter().any(|existing| existing == role) {
            return Err(RequestError::RoleNotGranted);
        }
        self.unlink_role(name, role);
        Ok(Changed::Yes)
    }

    fn add_role(&mut self, name: &str) -> ChangeResult {
        if name.is_empty() {
            return Err(RequestError::RoleEmpty);
        }
        if self.roles.contains_key(name.as_bytes()) {
            return Err(RequestError::RoleAlreadyExist);
        }
        self.insert_role(Role {
            name: Bytes::copy_from_slice(name.as_bytes()),
            key_permission: Vec::new(),
        });
        Ok(Changed::Yes)
    }

    fn delete_role(&mut self, name: &str) -> ChangeResult {
        if self.is_enabled() && name == ROOT {
            return Err(RequestError::InvalidAuthMgmt);
        }
        self.remove_role(name).ok_or(RequestError::RoleNotFound)?;
        Ok(Changed::Yes)
    }

    fn grant_permission(&mut self, grant: &pb::AuthRoleGrantPermissionRequest) -> ChangeResult {
        let requested = grant
            .perm
            .as_ref()
            .ok_or(RequestError::PermissionNotGiven)?;
        if !ranges::is_valid(&requested.key, &requested.range_end) {
            return Err(RequestError::InvalidAuthMgmt);
        }
        self.existing_role(&grant.name)?;
        let permissions = self.permissions_mut(&grant.name);
        // A role can have several permissions with the same start key. Like etcd, look only at the
        // first of these permissions. Update that permission if its range end also matches.
        // Otherwise add a new permission, even if a later permission has exactly the requested
        // range.
        let first = permissions.partition_point(|existing| existing.key < requested.key);
        match permissions.get_mut(first) {
            Some(existing)
                if existing.key == requested.key && existing.range_end == requested.range_end =>
            {
                existing.perm_type = requested.perm_type;
            }
            _ => {
                let after = permissions.partition_point(|existing| existing.key <= requested.key);
                // Copy the keys. During WAL replay, the keys are slices of a memory-mapped WAL
                // segment. Storing those slices would keep the segment mapped forever.
                let permission = Permission {
                    perm_type: requested.perm_type,
                    key: Bytes::copy_from_slice(&requested.key),
                    range_end: Bytes::copy_from_slice(&requested.range_end),
                };
                permissions.insert(after, permission);
            }
        }
        Ok(Changed::Yes)
    }

    fn revoke_permission(&mut self, revoke: &pb::AuthRoleRevokePermissionRequest) -> ChangeResult {
        let is_revoked = |existing: &Permission| {
            existing.key == revoke.key && existing.range_end == revoke.range_end
        };
        let role = self.existing_role(&revoke.role)?;
        if !role.key_permission.iter().any(is_revoked) {
            return Err(RequestError::PermissionNotGranted);
        }
        let permissions = self.permissions_mut(&revoke.role);
        permissions.retain(|existing| !is_revoked(existing));
        Ok(Changed::Yes)
    }
}

/// Returns whether the user has no password, and so can authenticate only with a certificate.
pub(super) fn is_without_password(user: &User) -> bool {
    user.options.is_some_and(|options| options.no_password)
}

/// Decodes a base64 password hash, ignoring line breaks as Go does.
///
/// This function must accept exactly the same inputs as etcd, because clients can supply the hash
/// themselves. If the Quorate and etcd members of a mixed cluster disagreed on whether a hash is
/// valid, their auth revisions would diverge.
fn decode_password_hash(base64: &str) -> Result<Bytes, RequestError> {
    let chars: Vec<u8> = base64
        .bytes()
        .filter(|byte| !matches!(byte, b'\r' | b'\n'))
        .collect();
    BASE64
        .decode(chars)
        .map(Bytes::from)
        // etcd reports a malformed hash with this unrelated text.
        .map_err(|_| RequestError::Other(errors::NO_PASSWORD_USER.into()))
}

/// Returns the permissions that `RoleGet` reports. The `root` role always reports read-write access
/// to all keys, regardless of its stored permissions.
fn reported_permissions(role: &Role) -> Vec<Permission> {
    if role.name != ROOT {
        return role.key_permission.clone();
    }
    vec![Permission {
        perm_type: Type::Readwrite as i32,
        key: Bytes::new(),
        range_end: Bytes::from_static(b"\0"),
    }]
}

fn names<T>(records: &BTreeMap<Bytes, T>) -> Vec<String> {
    records
        .keys()
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect()
}
