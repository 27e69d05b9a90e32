//! `--require-auth`: a member never serves data while authentication is disabled.
//!
//! Whether authentication is enabled is part of the replicated state, so a new cluster is open to
//! everyone, and so is one that has lost its disks or was restored from an early backup.

use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;
use tracing::{info, warn};

use super::caller::Caller;
use super::propose::{propose, propose_unless};
use crate::config::Config;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::state::ServerState;

const ROOT: &str = "root";
const RETRY_DELAY: Duration = Duration::from_millis(200);
const NOT_ENABLED: &str = "quorate: this member has --require-auth, but authentication is not \
    enabled; run `quoratectl auth init`";

/// Rejects a call that `--require-auth` forbids.
pub(crate) fn admit(state: &ServerState, rpc: Option<Rpc>) -> Result<(), Status> {
    if !state.guard.is_required {
        return Ok(());
    }
    match rpc {
        Some(Rpc::AuthDisable) => Err(Status::failed_precondition(
            "quorate: cannot disable authentication; first restart the members without \
             --require-auth and --initial-root-password",
        )),
        _ if state.guard.rules.is_enabled() => Ok(()),
        // A client needs these calls to choose a member and to enable authentication.
        Some(
            Rpc::Status
            | Rpc::HealthCheck
            | Rpc::HealthList
            | Rpc::Authenticate
            | Rpc::AuthStatus
            | Rpc::UserAdd
            | Rpc::UserChangePassword
            | Rpc::RoleAdd
            | Rpc::UserGrantRole
            | Rpc::AuthEnable,
        ) => Ok(()),
        _ => Err(Status::failed_precondition(NOT_ENABLED)),
    }
}

/// Enables authentication with `--initial-root-password`, unless it is enabled. Must finish before
/// the member accepts clients, so that none of them can choose the root password.
pub(crate) async fn initialize_auth(event_loop: &EventLoop, config: &Config) -> Result<(), String> {
    let guard = &event_loop.state().guard;
    let Some(required) = config
        .required_auth
        .as_ref()
        .filter(|_| !guard.rules.is_enabled())
    else {
        return Ok(());
    };
    let Some(password) = &required.root_password else {
        warn!("{NOT_ENABLED}");
        return Ok(());
    };
    let hash = guard
        .passwords
        .hash(password.clone())
        .await
        .map_err(|error| format!("cannot use --initial-root-password: {error}"))?;
    while let Err(error) = enable(&Caller::internal(event_loop), &hash).await {
        if guard.rules.is_enabled() {
            return Ok(());
        }
        warn!(
            error = error.message(),
            "failed to enable authentication; retrying"
        );
        tokio::time::sleep(RETRY_DELAY).await;
    }
    info!("enabled authentication with the initial root password");
    Ok(())
}

/// Sets up the root user from any partial state. Members may run this concurrently: the proposals
/// carry no user, so the state machine rejects them once authentication is enabled.
async fn enable(caller: &Caller, hash: &str) -> Result<(), Status> {
    let user = pb::AuthUserAddRequest {
        name: ROOT.into(),
        hashed_password: hash.into(),
        options: Some(UserAddOptions { no_password: false }),
        ..Default::default()
    };
    let add = |entry: &mut pb::InternalRaftRequest| entry.auth_user_add = Some(user);
    if !propose_unless(RequestError::UserAlreadyExist, caller, add).await? {
        // Anyone could have chosen the existing password.
        let change = pb::AuthUserChangePasswordRequest {
            name: ROOT.into(),
            hashed_password: hash.into(),
            ..Default::default()
        };
        propose::<()>(caller, |entry| {
            entry.auth_user_change_password = Some(change)
        })
        .await?;
    }
    let role = pb::AuthRoleAddRequest { name: ROOT.into() };
    let add = |entry: &mut pb::InternalRaftRequest| entry.auth_role_add = Some(role);
    propose_unless(RequestError::RoleAlreadyExist, caller, add).await?;
    let grant = pb::AuthUserGrantRoleRequest {
        user: ROOT.into(),
        role: ROOT.into(),
    };
    propose::<()>(caller, |entry| entry.auth_user_grant_role = Some(grant)).await?;
    propose(caller, |entry| {
        entry.auth_enable = Some(pb::AuthEnableRequest {})
    })
    .await
}
