//! Client methods for users, roles and permissions. Only the read-only calls are retried.

use quorate_proto::etcdserverpb as pb;

use super::{Client, ClientError, RetryPolicy};
use crate::grpc::etcdserverpb::auth_client::AuthClient;

macro_rules! calls {
    ($($(#[$doc:meta])* $repeat:ident $name:ident($request:ident) -> $response:ident;)*) => {
        impl Client {
            $(
                $(#[$doc])*
                pub async fn $name(&self, request: pb::$request) -> Result<pb::$response, ClientError> {
                    self.call(RetryPolicy::$repeat, |channel| {
                        let request = self.request(request.clone());
                        async move { AuthClient::new(channel).$name(request).await }
                    })
                    .await
                }
            )*
        }
    };
}

calls! {
    /// Enables authentication. Requires a user `root` with the role `root`.
    AtMostOnce auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    /// Disables authentication.
    AtMostOnce auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    /// Returns whether authentication is enabled, and the auth revision.
    Idempotent auth_status(AuthStatusRequest) -> AuthStatusResponse;
    /// Creates a user.
    AtMostOnce user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    /// Returns the roles of a user.
    Idempotent user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    /// Lists the names of all users.
    Idempotent user_list(AuthUserListRequest) -> AuthUserListResponse;
    /// Deletes a user.
    AtMostOnce user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Changes a user's password.
    AtMostOnce user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    /// Grants a role to a user.
    AtMostOnce user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Revokes a role from a user.
    AtMostOnce user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Creates a role.
    AtMostOnce role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// Returns the permissions of a role.
    Idempotent role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    /// Lists the names of all roles.
    Idempotent role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    /// Deletes a role.
    AtMostOnce role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Grants a permission to a role.
    AtMostOnce role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    /// Revokes a permission from a role.
    AtMostOnce role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}
