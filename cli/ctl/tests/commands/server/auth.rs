//! The mock auth service. User `a` has role `r`, which has every kind of permission. Enabling
//! authentication fails until a role has been granted.

use quorate_net::grpc::etcdserverpb::auth_server::Auth;
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status};

use super::{MockServer, Reply, header};

/// Implements the `Auth` service for the mock. For each RPC listed in the first pair of braces, it
/// generates a method that records the request and returns only a header. The methods after the
/// braces are copied unchanged.
macro_rules! service {
    ({ $($name:ident($request:ident) -> $response:ident;)* } $($others:tt)*) => {
        #[tonic::async_trait]
        impl Auth for MockServer {
        $(
            async fn $name(
                &self,
                request: Request<pb::$request>,
            ) -> Reply<pb::$response> {
                self.record(&request);
                Ok(Response::new(pb::$response { header: header(1) }))
            }
        )*
        $($others)*
        }
    };
}

fn permission(kind: Type, key: &'static str, range_end: &'static str) -> Permission {
    Permission {
        perm_type: kind.into(),
        key: key.into(),
        range_end: range_end.into(),
    }
}

service! {
    {
        auth_disable(AuthDisableRequest) -> AuthDisableResponse;
        user_add(AuthUserAddRequest) -> AuthUserAddResponse;
        user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
        user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
        user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
        user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
        role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
        role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
        role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
        role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
    }

    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Reply<pb::AuthEnableResponse> {
        let is_granted = self.has_received("AuthUserGrantRoleRequest");
        self.record(&request);
        if !is_granted {
            let message = "etcdserver: root user does not have root role";
            return Err(Status::failed_precondition(message));
        }
        Ok(Response::new(pb::AuthEnableResponse { header: header(1) }))
    }

    async fn auth_status(
        &self,
        _: Request<pb::AuthStatusRequest>,
    ) -> Reply<pb::AuthStatusResponse> {
        Ok(Response::new(pb::AuthStatusResponse {
            header: header(1),
            enabled: true,
            auth_revision: 29,
        }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Reply<pb::AuthenticateResponse> {
        self.record(&request);
        Ok(Response::new(pb::AuthenticateResponse {
            header: header(1),
            token: "token".to_string(),
        }))
    }

    async fn user_get(
        &self,
        _: Request<pb::AuthUserGetRequest>,
    ) -> Reply<pb::AuthUserGetResponse> {
        Ok(Response::new(pb::AuthUserGetResponse {
            header: header(1),
            roles: vec!["r".to_string(), "r2".to_string()],
        }))
    }

    async fn user_list(
        &self,
        _: Request<pb::AuthUserListRequest>,
    ) -> Reply<pb::AuthUserListResponse> {
        Ok(Response::new(pb::AuthUserListResponse {
            header: header(1),
            users: vec!["a".to_string(), "n".to_string()],
        }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Reply<pb::AuthRoleGetResponse> {
        let perm = match request.get_ref().role.as_str() {
            "r" => vec![
                permission(Type::Readwrite, "a", "z"),
                permission(Type::Readwrite, "f", "\0"),
                permission(Type::Read, "k", ""),
                permission(Type::Write, "p", "q"),
            ],
            "r2" => Vec::new(),
            _ => {
                return Err(Status::failed_precondition(
                    "etcdserver: role name not found",
                ));
            }
        };
        Ok(Response::new(pb::AuthRoleGetResponse {
            header: header(1),
            perm,
        }))
    }

    async fn role_list(
        &self,
        _: Request<pb::AuthRoleListRequest>,
    ) -> Reply<pb::AuthRoleListResponse> {
        Ok(Response::new(pb::AuthRoleListResponse {
            header: header(1),
            roles: vec!["r".to_string(), "r2".to_string()],
        }))
    }
}
