//! The Auth service.

pub use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::{authpb, etcdserverpb as pb};

use super::Client;
use super::key_range::{KeyRange, UNBOUNDED, prefix_end};
use crate::error::Result;
#[cfg(doc)]
use crate::{Code, Error};

/// While authentication is enabled, managing users and roles requires the `root` role. Any user can
/// read their own user and roles.
impl Client {
    /// Enables authentication. Requires a user `root` with the role `root`.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if that user does not exist or lacks that role.
    pub async fn auth_enable(&self) -> Result<AuthEnableResponse> {
        self.send(pb::AuthEnableRequest {}).await
    }

    /// Disables authentication.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn auth_disable(&self) -> Result<AuthDisableResponse> {
        self.send(pb::AuthDisableRequest {}).await
    }

    /// Returns whether authentication is enabled.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn auth_status(&self) -> Result<AuthStatusResponse> {
        self.send(pb::AuthStatusRequest {}).await
    }

    /// Returns a token for a user. The client's own token is not changed.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_auth_failed`] if the name or the password is wrong.
    /// - [`Code::FailedPrecondition`] if authentication is disabled.
    pub async fn authenticate(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<AuthenticateResponse> {
        let (name, password) = (name.into(), password.into());
        self.send(pb::AuthenticateRequest { name, password }).await
    }

    /// Creates a user.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the user exists.
    /// - [`Code::InvalidArgument`] if the name is empty.
    pub async fn user_add(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
        options: Option<UserAddOptions>,
    ) -> Result<UserAddResponse> {
        let mut request = options.unwrap_or_default().request;
        request.name = name.into();
        request.password = password.into();
        self.send(request).await
    }

    /// Returns the roles of a user.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the user does not exist.
    pub async fn user_get(&self, name: impl Into<String>) -> Result<UserGetResponse> {
        let name = name.into();
        self.send(pb::AuthUserGetRequest { name }).await
    }

    /// Lists all users.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn user_list(&self) -> Result<UserListResponse> {
        self.send(pb::AuthUserListRequest {}).await
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the user does not exist.
    /// - [`Code::InvalidArgument`] if the user is `root` and authentication is enabled.
    pub async fn user_delete(&self, name: impl Into<String>) -> Result<UserDeleteResponse> {
        let name = name.into();
        self.send(pb::AuthUserDeleteRequest { name }).await
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the user does not exist.
    pub async fn user_change_password(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<UserChangePasswordResponse> {
        let request = pb::AuthUserChangePasswordRequest {
            name: name.into(),
            password: password.into(),
            hashed_password: String::new(),
        };
        self.send(request).await
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the user or the role does not exist.
    pub async fn user_grant_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<UserGrantRoleResponse> {
        let (user, role) = (user.into(), role.into());
        self.send(pb::AuthUserGrantRoleRequest { user, role }).await
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the user does not exist or lacks the role.
    /// - [`Code::InvalidArgument`] if both are `root` and authentication is enabled.
    pub async fn user_revoke_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<UserRevokeRoleResponse> {
        let (name, role) = (user.into(), role.into());
        self.send(pb::AuthUserRevokeRoleRequest { name, role })
            .await
    }

    /// Creates a role.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the role exists.
    /// - [`Code::InvalidArgument`] if the name is empty.
    pub async fn role_add(&self, name: impl Into<String>) -> Result<RoleAddResponse> {
        let name = name.into();
        self.send(pb::AuthRoleAddRequest { name }).await
    }

    /// Returns the permissions of a role.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the role does not exist.
    pub async fn role_get(&self, name: impl Into<String>) -> Result<RoleGetResponse> {
        let role = name.into();
        self.send(pb::AuthRoleGetRequest { role }).await
    }

    /// Lists all roles.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn role_list(&self) -> Result<RoleListResponse> {
        self.send(pb::AuthRoleListRequest {}).await
    }

    /// Deletes a role.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the role does not exist.
    /// - [`Code::InvalidArgument`] if the role is `root` and authentication is enabled.
    pub async fn role_delete(&self, name: impl Into<String>) -> Result<RoleDeleteResponse> {
        let role = name.into();
        self.send(pb::AuthRoleDeleteRequest { role }).await
    }

    /// Grants a permission to a role.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the role does not exist.
    /// - [`Code::InvalidArgument`] if the key or the range is empty.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::Permission;
    ///
    /// client.role_add("app").await?;
    /// client.role_grant_permission("app", Permission::read_write("/app/").with_prefix()).await?;
    /// client.user_grant_role("alice", "app").await?;
    /// # Ok(()) }
    /// ```
    pub async fn role_grant_permission(
        &self,
        name: impl Into<String>,
        permission: Permission,
    ) -> Result<RoleGrantPermissionResponse> {
        let perm = authpb::Permission {
            perm_type: permission.get_type,
            key: permission.key,
            range_end: permission.range_end,
        };
        let (name, perm) = (name.into(), Some(perm));
        self.send(pb::AuthRoleGrantPermissionRequest { name, perm })
            .await
    }

    /// Revokes the permission that was granted for exactly this key or range.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the role does not exist or lacks the permission.
    pub async fn role_revoke_permission(
        &self,
        name: impl Into<String>,
        key: impl Into<Vec<u8>>,
        options: Option<RoleRevokePermissionOptions>,
    ) -> Result<RoleRevokePermissionResponse> {
        let mut request = options.unwrap_or_default().into_request(key);
        request.role = name.into();
        self.send(request).await
    }
}

options! {
    user_add: UserAddOptions(pb::AuthUserAddRequest) {
        /// Creates a user that can authenticate only with a client certificate.
        with_no_pwd() => options = Some(authpb::UserAddOptions { no_password: true });
    }
    role_revoke_permission:
        RoleRevokePermissionOptions(pb::AuthRoleRevokePermissionRequest, KeyRange) {}
}

range_options!(
    RoleRevokePermissionOptions(pb::AuthRoleRevokePermissionRequest),
    with_range_end
);

messages! {
    /// Access to a key or a range of keys.
    #[must_use]
    Permission(authpb::Permission) {
        /// The [`PermissionType`] as a number.
        get_type = perm_type: copy<i32>,
        /// The key, or the start of the range.
        key: bytes,
        /// The exclusive end of the range, which is empty for a single key.
        range_end: bytes,
    }
}

impl Permission {
    /// Allows the given kind of access to `key`.
    pub fn new(access: PermissionType, key: impl Into<Vec<u8>>) -> Self {
        Self {
            get_type: access.into(),
            key: key.into().into(),
            ..Self::default()
        }
    }

    /// Allows reading `key`.
    pub fn read(key: impl Into<Vec<u8>>) -> Self {
        Self::new(PermissionType::Read, key)
    }

    /// Allows writing `key`.
    pub fn write(key: impl Into<Vec<u8>>) -> Self {
        Self::new(PermissionType::Write, key)
    }

    /// Allows reading and writing `key`.
    pub fn read_write(key: impl Into<Vec<u8>>) -> Self {
        Self::new(PermissionType::Readwrite, key)
    }

    /// Covers the keys from the given key up to `end`, which is excluded.
    pub fn with_range_end(self, end: impl Into<Vec<u8>>) -> Self {
        self.select(KeyRange::Until(end.into()))
    }

    /// Covers all keys that start with the given key.
    pub fn with_prefix(self) -> Self {
        self.select(KeyRange::Prefix)
    }

    /// Covers the given key and all greater keys.
    pub fn with_from_key(self) -> Self {
        self.select(KeyRange::FromKey)
    }

    /// Covers all keys.
    pub fn with_all_keys(self) -> Self {
        self.select(KeyRange::All)
    }

    /// The key as UTF-8.
    ///
    /// # Errors
    /// Returns [`Error::Utf8Error`] if the bytes are not valid UTF-8.
    pub fn key_str(&self) -> Result<&str> {
        Ok(str::from_utf8(&self.key)?)
    }

    /// The end of the range as UTF-8.
    ///
    /// # Errors
    /// Returns [`Error::Utf8Error`] if the bytes are not valid UTF-8.
    pub fn range_end_str(&self) -> Result<&str> {
        Ok(str::from_utf8(&self.range_end)?)
    }

    /// Whether the range has no upper bound.
    pub fn is_from_key(&self) -> bool {
        self.range_end == UNBOUNDED
    }

    /// Whether the range holds exactly the keys that start with the key.
    pub fn is_prefix(&self) -> bool {
        self.range_end == prefix_end(&self.key)
    }

    fn select(mut self, range: KeyRange) -> Self {
        (self.key, self.range_end) = range.bounds(self.key.into());
        self
    }
}

responses! {
    auth_enable -> AuthEnableResponse(pb::AuthEnableResponse) {}
    auth_disable -> AuthDisableResponse(pb::AuthDisableResponse) {}
    auth_status -> AuthStatusResponse(pb::AuthStatusResponse) {
        /// Whether authentication is enabled.
        enabled: copy<bool>,
        /// A counter of the changes to users and roles.
        auth_revision: copy<u64>,
    }
    authenticate -> AuthenticateResponse(pb::AuthenticateResponse) {
        /// The auth token.
        token: text,
    }
    user_add -> UserAddResponse(pb::AuthUserAddResponse) {}
    user_get -> UserGetResponse(pb::AuthUserGetResponse) {
        /// The names of the user's roles.
        roles: list<String>,
    }
    user_list -> UserListResponse(pb::AuthUserListResponse) {
        /// The names of all users.
        users: list<String>,
    }
    user_delete -> UserDeleteResponse(pb::AuthUserDeleteResponse) {}
    user_change_password -> UserChangePasswordResponse(pb::AuthUserChangePasswordResponse) {}
    user_grant_role -> UserGrantRoleResponse(pb::AuthUserGrantRoleResponse) {}
    user_revoke_role -> UserRevokeRoleResponse(pb::AuthUserRevokeRoleResponse) {}
    role_add -> RoleAddResponse(pb::AuthRoleAddResponse) {}
    role_get -> RoleGetResponse(pb::AuthRoleGetResponse) {
        /// The role's permissions.
        permissions = perm: list<Permission>,
    }
    role_list -> RoleListResponse(pb::AuthRoleListResponse) {
        /// The names of all roles.
        roles: list<String>,
    }
    role_delete -> RoleDeleteResponse(pb::AuthRoleDeleteResponse) {}
    role_grant_permission -> RoleGrantPermissionResponse(pb::AuthRoleGrantPermissionResponse) {}
    role_revoke_permission -> RoleRevokePermissionResponse(pb::AuthRoleRevokePermissionResponse) {}
}
