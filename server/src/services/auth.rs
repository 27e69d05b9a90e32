//! The Auth service: login, user and role management, and enabling or disabling auth. Every request
//! goes through the Raft log, including read-only ones.

use quorate_core::boundary::Response as NodeResponse;
use quorate_core::error::RequestError;
use quorate_net::grpc::etcdserverpb::auth_server;
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status, async_trait};
use tracing::{info, warn};

use super::caller::Caller;
use super::propose::{propose, read_index};
use super::{mismatch, status};
use crate::auth::IssueError;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;

/// The `etcdserverpb.Auth` gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct Auth {
    pub(in crate::services) event_loop: EventLoop,
}

impl Auth {
    /// Proposes a request on behalf of its caller and returns the result of applying it. `fill`
    /// places the message in the Raft request.
    async fn propose_request<M>(
        &self,
        request: Request<M>,
        fill: impl FnOnce(&mut pb::InternalRaftRequest, M),
    ) -> Result<NodeResponse, Status> {
        let caller = Caller::from_request(&self.event_loop, &request);
        let message = request.into_inner();
        propose(&caller, |internal| fill(internal, message)).await
    }

    /// Proposes an auth change whose response consists of only a header, and returns that header.
    async fn propose_change<M>(
        &self,
        request: Request<M>,
        fill: impl FnOnce(&mut pb::InternalRaftRequest, M),
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        match self.propose_request(request, fill).await? {
            NodeResponse::AuthChanged(header) => Ok(self.fill_header(Some(header))),
            _ => Err(mismatch()),
        }
    }

    /// Revokes the role's existing permission for the granted range if the grant would not replace
    /// it. That happens when another permission with the same key precedes it, because etcd then
    /// adds a duplicate.
    ///
    /// The revocation is a separate Raft entry, because all members, including etcd members, must
    /// apply each entry identically. Between the two entries, the role has neither permission.
    async fn revoke_shadowed_permission(
        &self,
        request: &Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<(), Status> {
        read_index(&self.event_loop).await?;
        let message = request.get_ref();
        let rules = self.event_loop.state().guard.rules.rules();
        let granted = message.perm.as_ref();
        let Some(granted) =
            granted.filter(|granted| rules.grant_leaves_stale_permission(&message.name, granted))
        else {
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
        let caller = Caller::from_request(&self.event_loop, request);
        propose(&caller, fill).await.map(drop)
    }

    fn fill_header(&self, mut header: Option<pb::ResponseHeader>) -> Option<pb::ResponseHeader> {
        self.event_loop.state().fill(&mut header);
        header
    }
}

#[async_trait]
impl auth_server::Auth for Auth {
    /// Verifies the password locally and proposes the login. The password never leaves this member:
    /// the Raft entry holds only the user name and the token's random prefix. Retries if the auth
    /// revision changes in the meantime.
    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let login = request.into_inner();
        read_index(&self.event_loop).await?;
        let state = self.event_loop.state();
        let authenticator = &state.guard;
        loop {
            let rules = authenticator.rules.rules();
            let checked = authenticator
                .passwords
                .check(&rules, &login.name, &login.password)
                .await;
            let identity = checked.map_err(|error| {
                if error != RequestError::AuthNotEnabled {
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
            let NodeResponse::Authenticate(response) =
                propose(&Caller::internal(&self.event_loop), fill).await?
            else {
                return Err(mismatch());
            };
            if authenticator.rules.rules().revision() != identity.revision {
                info!("revision when password checked became stale; retrying");
                continue;
            }
            let token =
                authenticator
                    .issue(response.token, &identity)
                    .map_err(|error| match error {
                        IssueError::NoTokens => status(&RequestError::AuthFailed),
                        error => status(&RequestError::Other(error.to_string().into())),
                    })?;
            let header = self.fill_header(response.header);
            return Ok(Response::new(pb::AuthenticateResponse { header, token }));
        }
    }

    /// Checks the caller's permission first, so an unauthorized caller cannot trigger password
    /// hashing.
    async fn user_add(
        &self,
        mut request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        Caller::from_request(&self.event_loop, &request)
            .authorize(Rpc::UserAdd)
            .await?;
        let add = request.get_mut();
        let password = std::mem::take(&mut add.password);
        if !add.options.is_some_and(|options| options.no_password) {
            let hashed = self.event_loop.state().guard.passwords.hash(password).await;
            add.hashed_password = hashed.map_err(|error| status(&error))?;
        }
        let fill = |internal: &mut pb::InternalRaftRequest, add| internal.auth_user_add = Some(add);
        let header = self.propose_change(request, fill).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_change_password(
        &self,
        mut request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        Caller::from_request(&self.event_loop, &request)
            .authorize(Rpc::UserChangePassword)
            .await?;
        let change_password = request.get_mut();
        let password = std::mem::take(&mut change_password.password);
        if !password.is_empty() {
            let hashed = self.event_loop.state().guard.passwords.hash(password).await;
            change_password.hashed_password = hashed.map_err(|error| status(&error))?;
        }
        let fill = |internal: &mut pb::InternalRaftRequest, change| {
            internal.auth_user_change_password = Some(change);
        };
        let header = self.propose_change(request, fill).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_enable = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_disable = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_user_delete = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_user_grant_role = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_user_revoke_role = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_role_add = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_role_delete = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        self.revoke_shadowed_permission(&request).await?;
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_role_grant_permission = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse {
            header,
        }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let header = self
            .propose_change(request, |internal, message| {
                internal.auth_role_revoke_permission = Some(message)
            })
            .await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse {
            header,
        }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        match self
            .propose_request(request, |internal, message| {
                internal.auth_status = Some(message)
            })
            .await?
        {
            NodeResponse::AuthStatus(response) => {
                let header = self.fill_header(response.header);
                Ok(Response::new(pb::AuthStatusResponse { header, ..response }))
            }
            _ => Err(mismatch()),
        }
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        match self
            .propose_request(request, |internal, message| {
                internal.auth_user_get = Some(message)
            })
            .await?
        {
            NodeResponse::UserGet(response) => {
                let header = self.fill_header(response.header);
                Ok(Response::new(pb::AuthUserGetResponse {
                    header,
                    ..response
                }))
            }
            _ => Err(mismatch()),
        }
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        match self
            .propose_request(request, |internal, message| {
                internal.auth_user_list = Some(message)
            })
            .await?
        {
            NodeResponse::UserList(response) => {
                let header = self.fill_header(response.header);
                Ok(Response::new(pb::AuthUserListResponse {
                    header,
                    ..response
                }))
            }
            _ => Err(mismatch()),
        }
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        match self
            .propose_request(request, |internal, message| {
                internal.auth_role_get = Some(message)
            })
            .await?
        {
            NodeResponse::RoleGet(response) => {
                let header = self.fill_header(response.header);
                Ok(Response::new(pb::AuthRoleGetResponse {
                    header,
                    ..response
                }))
            }
            _ => Err(mismatch()),
        }
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        match self
            .propose_request(request, |internal, message| {
                internal.auth_role_list = Some(message)
            })
            .await?
        {
            NodeResponse::RoleList(response) => {
                let header = self.fill_header(response.header);
                Ok(Response::new(pb::AuthRoleListResponse {
                    header,
                    ..response
                }))
            }
            _ => Err(mismatch()),
        }
    }
}
