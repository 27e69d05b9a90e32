//! The calls about users, roles and permissions: those that only look are repeated like reads, the others never.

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
    /// Switches auth on. There must be a user `root` with the role `root`.
    AtMostOnce auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    /// Switches auth off.
    AtMostOnce auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    /// Whether auth is on, and its revision.
    Idempotent auth_status(AuthStatusRequest) -> AuthStatusResponse;
    /// Makes a user.
    AtMostOnce user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    /// The roles of a user.
    Idempotent user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    /// The names of all users.
    Idempotent user_list(AuthUserListRequest) -> AuthUserListResponse;
    /// Deletes a user.
    AtMostOnce user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Gives a user another password.
    AtMostOnce user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    /// Gives a user a role.
    AtMostOnce user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Takes a role from a user.
    AtMostOnce user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Makes a role.
    AtMostOnce role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// The permissions of a role.
    Idempotent role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    /// The names of all roles.
    Idempotent role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    /// Deletes a role.
    AtMostOnce role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Gives a role a permission.
    AtMostOnce role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    /// Takes a permission from a role.
    AtMostOnce role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}
