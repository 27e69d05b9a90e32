//! The `user` commands: `add`, `delete`, `get`, `list`, `passwd`, `grant-role` and `revoke-role`.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use quorate_etcd_cli::go::number::parse_bool;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb as pb;

use super::{HiddenArgs, lossy_string, role};
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::{self, Output};
use crate::password;

#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// Adds a new user
    Add(Add),
    /// Deletes a user
    Delete {
        /// <user name>
        args: Vec<OsString>,
    },
    /// Gets detailed information of a user
    Get {
        /// <user name>
        args: Vec<OsString>,
        /// Show permissions of roles granted to the user
        #[arg(long)]
        detail: bool,
    },
    /// Lists all users
    List(HiddenArgs),
    /// Changes password of user
    Passwd {
        /// <user name>
        args: Vec<OsString>,
        /// Prompt for the password; with --interactive=false, read it from stdin
        #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
              default_value = "true", default_missing_value = "true", value_parser = parse_bool)]
        interactive: bool,
    },
    /// Grants a role to a user
    GrantRole {
        /// <user name> <role name>
        args: Vec<OsString>,
    },
    /// Revokes a role from a user
    RevokeRole {
        /// <user name> <role name>
        args: Vec<OsString>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Add {
    /// <user name or user:password>
    args: Vec<OsString>,
    /// Prompt for the password; with --interactive=false, read it from stdin
    #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = parse_bool)]
    interactive: bool,
    /// Supply password from the command line flag
    #[arg(long, default_value = "")]
    new_user_password: String,
    /// Create a user without password (CN based auth only)
    #[arg(long)]
    no_password: bool,
}

impl User {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Add(add) => add.run(context).await,
            Self::Delete { args } => delete(context, &args).await,
            Self::Get { args, detail } => get(context, &args, detail).await,
            Self::List(hidden) => list(context, &hidden.args).await,
            Self::Passwd { args, interactive } => passwd(context, &args, interactive).await,
            Self::GrantRole { args } => grant_role(context, &args).await,
            Self::RevokeRole { args } => revoke_role(context, &args).await,
        }
    }
}

/// Returns the user name, which must be the only argument.
fn one_user(args: &[OsString], command: &str) -> Result<String, Failure> {
    match args {
        [name] => Ok(lossy_string(name)),
        _ => Err(Failure::arguments(format!(
            "user {command} command requires user name as its argument"
        ))),
    }
}

fn user_and_role(args: &[OsString], command: &str) -> Result<(String, String), Failure> {
    match args {
        [user, role] => Ok((lossy_string(user), lossy_string(role))),
        _ => Err(Failure::arguments(format!(
            "user {command} requires user name and role name as its argument"
        ))),
    }
}

impl Add {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let argument = one_user(&self.args, "add")?;
        // As in etcdctl, the new password is read before the one for `--user`.
        let request = self.request(argument)?;
        let session = context.open(CallTimeout::Unlimited).await?;
        let message = format!("User {} created", request.name);
        let response = session.client.user_add(request).await?;
        session.printer.confirm(&message, &response.header)
    }

    /// Builds the request. The password is taken from `--new-user-password`, else from a
    /// `user:password` argument, else from the terminal or stdin.
    fn request(&self, argument: String) -> Result<pb::AuthUserAddRequest, Failure> {
        let (name, password) = if self.no_password {
            (argument, String::new())
        } else if !self.new_user_password.is_empty() {
            (argument, self.new_user_password.clone())
        } else if let Some((name, password)) = argument.split_once(':') {
            if name.is_empty() {
                return Err(Failure::arguments("empty user name is not allowed"));
            }
            (name.to_string(), password.to_string())
        } else {
            let password = password::read_new(&argument, self.interactive)?;
            (argument, password)
        };
        Ok(pb::AuthUserAddRequest {
            name,
            password,
            options: Some(UserAddOptions {
                no_password: self.no_password,
            }),
            ..pb::AuthUserAddRequest::default()
        })
    }
}

async fn delete(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let name = one_user(args, "delete")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let message = format!("User {name} deleted");
    let request = pb::AuthUserDeleteRequest { name };
    let response = session.client.user_delete(request).await?;
    session.printer.confirm(&message, &response.header)
}

async fn get(context: &Context, args: &[OsString], detail: bool) -> Result<(), Failure> {
    let name = one_user(args, "get")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let response = session.client.user_get(request).await?;
    if !detail {
        return session.printer.print(Output::User(&name, &response));
    }
    output::write(format!("User: {name}\n"))?;
    for name in response.roles {
        output::write(b"\n")?;
        role::show(&session, name).await?;
    }
    Ok(())
}

async fn list(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    if !args.is_empty() {
        return Err(Failure::arguments(
            "user list command requires no arguments",
        ));
    }
    let session = context.open(CallTimeout::Unlimited).await?;
    let response = session.client.user_list(pb::AuthUserListRequest {}).await?;
    session.printer.print(Output::Users(&response))
}

async fn passwd(context: &Context, args: &[OsString], interactive: bool) -> Result<(), Failure> {
    let name = one_user(args, "passwd")?;
    let password = password::read_new(&name, interactive)?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let request = pb::AuthUserChangePasswordRequest {
        name,
        password,
        ..pb::AuthUserChangePasswordRequest::default()
    };
    let response = session.client.user_change_password(request).await?;
    session
        .printer
        .confirm("Password updated", &response.header)
}

async fn grant_role(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let (user, role) = user_and_role(args, "grant command")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let message = format!("Role {role} is granted to user {user}");
    let request = pb::AuthUserGrantRoleRequest { user, role };
    let response = session.client.user_grant_role(request).await?;
    session.printer.confirm(&message, &response.header)
}

async fn revoke_role(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let (name, role) = user_and_role(args, "revoke-role")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let message = format!("Role {role} is revoked from user {name}");
    let request = pb::AuthUserRevokeRoleRequest { name, role };
    let response = session.client.user_revoke_role(request).await?;
    session.printer.confirm(&message, &response.header)
}
