//! The `auth enable`, `auth disable`, `auth status` and `auth init` commands.

use std::ffi::OsString;

use clap::Subcommand;
use quorate_net::client::{Client, ClientError};
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::{errors, etcdserverpb as pb};

use super::HiddenArgs;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::{self, Output};
use crate::password;

/// The name of the user and of the role that must exist before authentication can be enabled.
const ROOT: &str = "root";

#[derive(Debug, Subcommand)]
pub(crate) enum Auth {
    /// Enables authentication
    Enable(HiddenArgs),
    /// Disables authentication
    Disable(HiddenArgs),
    /// Returns authentication status
    Status(HiddenArgs),
    /// Creates the root user and enables authentication, unless it is already enabled (not in
    /// etcdctl)
    Init {
        /// Password to give the root user. The process list shows it, so prefer the prompt, stdin
        /// or ETCDCTL_ROOT_PASSWORD
        #[arg(long, default_value = "")]
        root_password: String,
        #[arg(hide = true)]
        args: Vec<OsString>,
    },
}

impl Auth {
    pub(super) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let (name, args) = match &self {
            Self::Enable(hidden) => ("enable", &hidden.args),
            Self::Disable(hidden) => ("disable", &hidden.args),
            Self::Status(hidden) => ("status", &hidden.args),
            Self::Init { args, .. } => ("init", args),
        };
        if !args.is_empty() {
            let message = format!("auth {name} command does not accept any arguments");
            return Err(Failure::arguments(message));
        }
        // As in `user add`, the new password precedes the one for `--user` on stdin.
        if let Self::Init { root_password, .. } = &mut self {
            *root_password = password::read_for_root(root_password)?;
        }
        let session = context.open(CallTimeout::FromFlag).await?;
        let client = &session.client;
        match self {
            Self::Enable(_) => {
                enable(client).await?;
                output::write(b"Authentication Enabled\n")
            }
            Self::Disable(_) => {
                client.auth_disable(pb::AuthDisableRequest {}).await?;
                output::write(b"Authentication Disabled\n")
            }
            Self::Status(_) => {
                let response = client.auth_status(pb::AuthStatusRequest {}).await?;
                session.printer.print(Output::AuthStatus(&response))
            }
            Self::Init { root_password, .. } => {
                if is_enabled(client).await? {
                    return output::write(b"Authentication is already enabled\n");
                }
                set_up_root(client, root_password).await?;
                enable(client).await?;
                output::write(b"Authentication Enabled\n")
            }
        }
    }
}

/// Enables authentication. If the `root` user lacks the `root` role, creates and grants the role,
/// then retries.
async fn enable(client: &Client) -> Result<(), ClientError> {
    loop {
        match client.auth_enable(pb::AuthEnableRequest {}).await {
            Ok(_) => return Ok(()),
            Err(ClientError::Status(status)) if status.message() == errors::ROOT_ROLE_NOT_EXIST => {
            }
            Err(error) => return Err(error),
        }
        let name = ROOT.to_string();
        match client.role_add(pb::AuthRoleAddRequest { name }).await {
            // Ignore the error that the role already exists. An earlier `auth enable` command might
            // have been interrupted after it created the role, but before it granted the role.
            Err(error) if error.to_string() != errors::ROLE_ALREADY_EXIST => {
                return Err(error);
            }
            _ => {}
        }
        let (user, role) = (ROOT.to_string(), ROOT.to_string());
        client
            .user_grant_role(pb::AuthUserGrantRoleRequest { user, role })
            .await?;
    }
}

/// Returns whether authentication is enabled. This works without credentials: a server rejects an
/// `AuthStatus` request only when authentication is enabled, so a rejection counts as `true`.
async fn is_enabled(client: &Client) -> Result<bool, ClientError> {
    const REJECTIONS: [&str; 3] = [
        errors::USER_EMPTY,
        errors::USER_NOT_FOUND,
        errors::PERMISSION_DENIED,
    ];
    match client.auth_status(pb::AuthStatusRequest {}).await {
        Ok(status) => Ok(status.enabled),
        Err(error) if REJECTIONS.contains(&error.to_string().as_str()) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates the root user with `password`. If the user already exists, changes its password, because
/// enabling authentication while root has an unknown password would lock the operator out.
async fn set_up_root(client: &Client, password: String) -> Result<(), ClientError> {
    let add = pb::AuthUserAddRequest {
        name: ROOT.to_string(),
        password: password.clone(),
        options: Some(UserAddOptions { no_password: false }),
        ..pb::AuthUserAddRequest::default()
    };
    match client.user_add(add).await {
        Err(error) if error.to_string() == errors::USER_ALREADY_EXIST => {}
        result => return result.map(drop),
    }
    let change = pb::AuthUserChangePasswordRequest {
        name: ROOT.to_string(),
        password,
        ..pb::AuthUserChangePasswordRequest::default()
    };
    client.user_change_password(change).await.map(drop)
}
