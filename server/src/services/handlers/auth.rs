//! The Auth service: login, user and role management, and enabling or disabling auth. Every request
//! goes through the Raft log, including read-only ones, except for `AuthStatus` next to etcd 3.4.

use quorate_core::primitives::error::RequestError;
use quorate_core::state::member::version::major_minor;
use quorate_net::grpc::etcdserverpb::auth_server;
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status, async_trait};
use tracing::{info, warn};

use super::Api;
use crate::auth::{IssueError, stored_hash};
use crate::rpc::Rpc;
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::propose::{FromApplied, propose, read_index};
use crate::services::pipeline::{OrStatus as _, status};

/// Proposes a client's request through Raft, with that client's identity, and returns the response.
/// `field` returns the field of `InternalRaftRequest` in which the request must be stored.
async fn replicate<M, R: FromApplied>(
    api: &Api,
    request: Request<M>,
    field: fn(&mut pb::InternalRaftRequest) -> &mut Option<M>,
) -> Result<Response<R>, Status> {
    let caller = api.caller(&request);
    let message = request.into_inner();
    let response = propose(&caller, |entry| *field(entry) = Some(message)).await?;
    Ok(Response::new(response))
}

impl Api {
    /// Revokes an old permission that would otherwise stay in effect after a `RoleGrantPermission`
    /// request for the same key range. Runs before that request.
    ///
    /// A role can have several permissions with the same start key, and etcd's grant updates only
    /// the first of them. If the permission for the requested range is not the first, the grant
    /// adds a duplicate, and the role keeps its old access.
    ///
    /// This flaw cannot be fixed in the grant itself, because Quorate members and etcd members must
    /// apply a grant identically. The revocation is therefore a separate Raft entry. After the
    /// revocation and before the grant, the role has neither the old nor the new permission.
    async fn revoke_shadowed_permission(
        &self,
        request: &Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<(), Status> {
        read_index(&self.event_loop).await?;
        let message = request.get_ref();
        let view = &self.state().guard.rules;
        let Some(granted) = message.perm.as_ref().filter(|granted| {
            let rules = view.rules();
            rules.grant_leaves_stale_permission(&message.name, granted)
        }) else {
            return Ok(());
        };
        let revoke = pb::AuthRoleRevokePermissionRequest {
            role: message.name.clone(),
            key: granted.key.clone(),
            range_end: granted.range_end.clone(),
        };
        let fill = |internal: &mut pb::InternalRaftRequest| {
            internal.auth_role_revoke_permission = Some(revoke);
        };
        propose(&self.caller(request), fill).await
    }
}

#[async_trait]
impl auth_server::Auth for Api {
    /// Verifies the password locally, and then proposes the login through Raft. The password never
    /// leaves this member: the Raft entry holds only the user name and the token's random prefix.
    /// If the password changes before the entry is applied, both steps are repeated. etcd repeats
    /// them after any auth change, so that a series of changes starves every login.
    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let login = request.into_inner();
        read_index(&self.event_loop).await?;
        let authenticator = &self.state().guard;
        loop {
            let (passwords, view) = (&authenticator.passwords, &authenticator.rules);
            let rules = view.rules();
            let checking = passwords.check(&rules, &login.name, &login.password);
            let checked_hash = stored_hash(&rules, &login.name);
            drop(rules);
            let mut identity = checking.await.map_err(|error| {
                use RequestError::{AuthNotEnabled, RequestTooManyRequests, Stopped};
                if !matches!(error, AuthNotEnabled | RequestTooManyRequests | Stopped) {
                    warn!(user = %login.name, error = %error, "invalid authentication was requested");
                }
                status(&error)
            })?;
            let authenticate = pb::InternalAuthenticateRequest {
                name: login.name.clone(),
                simple_token: authenticator.token_prefix(),
                ..pb::InternalAuthenticateRequest::default()
            };
            let fill =
                |internal: &mut pb::InternalRaftRequest| internal.authenticate = Some(authenticate);
            let mut response: pb::AuthenticateResponse =
                propose(&Caller::internal(&self.event_loop), fill).await?;
            let rules = view.rules();
            identity.revision = rules.revision();
            if stored_hash(&rules, &login.name) != checked_hash {
                info!("revision when password checked became stale; retrying");
                continue;
            }
            let token = authenticator.issue(response.token, &identity);
            response.token = token.map_err(|error| match error {
                IssueError::NoTokens => status(&RequestError::AuthFailed),
                error => status(&RequestError::Other(error.to_string().into())),
            })?;
            return Ok(Response::new(response));
        }
    }

    /// Adds a user. The caller is authorized before the password is hashed, so that an unauthorized
    /// caller cannot make this member spend CPU time on bcrypt.
    async fn user_add(
        &self,
        mut request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        self.authorize(&request, Rpc::UserAdd).await?;
        let add = request.get_mut();
        let password = std::mem::take(&mut add.password);
        if !add.options.is_some_and(|options| options.no_password) {
            let hashed = self.state().guard.passwords.hash(password).await;
            add.hashed_password = hashed.or_status()?;
        }
        replicate(self, request, |entry| &mut entry.auth_user_add).await
    }

    async fn user_change_password(
        &self,
        mut request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        self.authorize(&request, Rpc::UserChangePassword).await?;
        let change_password = request.get_mut();
        let password = std::mem::take(&mut change_password.password);
        if !password.is_empty() {
            let hashed = self.state().guard.passwords.hash(password).await;
            change_password.hashed_password = hashed.or_status()?;
        }
        replicate(self, request, |entry| &mut entry.auth_user_change_password).await
    }

    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_enable).await
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_disable).await
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_user_delete).await
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_user_grant_role).await
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_user_revoke_role).await
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_role_add).await
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_role_delete).await
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        self.revoke_shadowed_permission(&request).await?;
        replicate(self, request, |entry| &mut entry.auth_role_grant_permission).await
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        replicate(self, request, |entry| {
            &mut entry.auth_role_revoke_permission
        })
        .await
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let version = self.state().status().cluster_version.clone();
        if version.as_deref().and_then(major_minor) >= Some((3, 5)) {
            return replicate(self, request, |entry| &mut entry.auth_status).await;
        }
        // A member may run etcd 3.4, which panics on that entry. A linearizable read needs none.
        read_index(&self.event_loop).await?;
        self.caller(&request).identity().await.or_status()?;
        let rules = self.state().guard.rules.rules();
        Ok(Response::new(pb::AuthStatusResponse {
            header: Some(self.state().header(0)),
            enabled: rules.is_enabled(),
            auth_revision: rules.revision(),
        }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_user_get).await
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_user_list).await
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_role_get).await
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        replicate(self, request, |entry| &mut entry.auth_role_list).await
    }
}
