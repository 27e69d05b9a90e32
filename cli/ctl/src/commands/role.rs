//! The `role` commands: `add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::{Args, Subcommand};
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb as pb;

use super::{HiddenArgs, lossy_string};
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, Session};
use crate::output::Output;
use crate::range::{NO_END, prefix_end};

#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// Adds a new role
    Add {
        /// <role name>
        args: Vec<OsString>,
    },
    /// Deletes a role
    Delete {
        /// <role name>
        args: Vec<OsString>,
    },
    /// Gets detailed information of a role
    Get {
        /// <role name>
        args: Vec<OsString>,
    },
    /// Lists all roles
    List(HiddenArgs),
    /// Grants a key to a role
    GrantPermission {
        /// <role name> <permission type> <key> [endkey]
        args: Vec<OsString>,
        #[command(flatten)]
        keys: Keys,
    },
    /// Revokes a key from a role
    RevokePermission {
        /// <role name> <key> [endkey]
        args: Vec<OsString>,
        #[command(flatten)]
        keys: Keys,
    },
}

/// Flags that extend a permission from one key to a range.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Keys {
    /// Match all keys that have the given key as a prefix
    #[arg(long)]
    prefix: bool,
    /// Match all keys that are greater than or equal to the given key in byte order
    #[arg(long)]
    from_key: bool,
}

impl Role {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Add { args } => add(context, &args).await,
            Self::Delete { args } => delete(context, &args).await,
            Self::Get { args } => {
                let name = one_role(&args, "get")?;
                let session = context.open(CallTimeout::Unlimited).await?;
                show(&session, name).await
            }
            Self::List(hidden) => list(context, &hidden.args).await,
            Self::GrantPermission { args, keys } => grant(context, &args, keys).await,
            Self::RevokePermission { args, keys } => revoke(context, &args, keys).await,
        }
    }
}

/// Prints a role's permissions.
pub(super) async fn show(session: &Session, role: String) -> Result<(), Failure> {
    let request = pb::AuthRoleGetRequest { role: role.clone() };
    let response = session.client.role_get(request).await?;
    session.printer.print(Output::Role(&role, &response))
}

/// Returns the role name, which must be the only argument.
fn one_role(args: &[OsString], command: &str) -> Result<String, Failure> {
    match args {
        [name] => Ok(lossy_string(name)),
        _ => Err(Failure::arguments(format!(
            "role {command} command requires role name as its argument"
        ))),
    }
}

async fn add(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let name = one_role(args, "add")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let message = format!("Role {name} created");
    let request = pb::AuthRoleAddRequest { name };
    let response = session.client.role_add(request).await?;
    session.printer.confirm(&message, &response.header)
}

async fn delete(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let role = one_role(args, "delete")?;
    let session = context.open(CallTimeout::Unlimited).await?;
    let message = format!("Role {role} deleted");
    let request = pb::AuthRoleDeleteRequest { role };
    let response = session.client.role_delete(request).await?;
    session.printer.confirm(&message, &response.header)
}

async fn list(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    if !args.is_empty() {
        return Err(Failure::arguments(
            "role list command requires no arguments",
        ));
    }
    let session = context.open(CallTimeout::Unlimited).await?;
    let response = session.client.role_list(pb::AuthRoleListRequest {}).await?;
    session.printer.print(Output::Roles(&response))
}

async fn grant(context: &Context, args: &[OsString], keys: Keys) -> Result<(), Failure> {
    let [name, kind, key, end @ ..] = args else {
        let message = "role grant command requires role name, permission type, and key [endkey] as its argument";
        return Err(Failure::arguments(message));
    };
    let kind = lossy_string(kind);
    let Some(permission) = permission::Type::from_str_name(&kind.to_uppercase()) else {
        return Err(Failure::arguments(format!(
            "invalid permission type: {kind}"
        )));
    };
    let (key, range_end) = keys.range(key.as_bytes(), end)?;
    let name = lossy_string(name);
    let session = context.open(CallTimeout::Unlimited).await?;
    let message = format!("Role {name} updated");
    let request = pb::AuthRoleGrantPermissionRequest {
        name,
        perm: Some(Permission {
            perm_type: permission.into(),
            key: key.into(),
            range_end: range_end.into(),
        }),
    };
    let response = session.client.role_grant_permission(request).await?;
    session.printer.confirm(&message, &response.header)
}

async fn revoke(context: &Context, args: &[OsString], keys: Keys) -> Result<(), Failure> {
    let [role, key, end @ ..] = args else {
        let message =
            "role revoke-permission command requires role name and key [endkey] as its argument";
        return Err(Failure::arguments(message));
    };
    let (first, range_end) = keys.range(key.as_bytes(), end)?;
    let role = lossy_string(role);
    let session = context.open(CallTimeout::Unlimited).await?;
    let key = lossy_string(key);
    let scope = match range_end.as_slice() {
        b"" => format!("key {key}"),
        NO_END => format!("range [{key}, <open ended>"),
        end => format!("range [{key}, {})", String::from_utf8_lossy(end)),
    };
    let message = format!("Permission of {scope} is revoked from role {role}");
    let request = pb::AuthRoleRevokePermissionRequest {
        role,
        key: first.into(),
        range_end: range_end.into(),
    };
    let response = session.client.role_revoke_permission(request).await?;
    session.printer.confirm(&message, &response.header)
}

impl Keys {
    /// Returns the `(key, range_end)` of a permission. An empty key is replaced by `\0`, the
    /// smallest valid key.
    fn range(self, key: &[u8], end: &[OsString]) -> Result<(Vec<u8>, Vec<u8>), Failure> {
        if self.prefix && self.from_key && (key.is_empty() || end.is_empty()) {
            let message = "--from-key and --prefix flags are mutually exclusive";
            return Err(Failure::arguments(message));
        }
        if key.is_empty() {
            let is_open = self.prefix || self.from_key;
            let end = if is_open { NO_END } else { b"" };
            return Ok((vec![0], end.to_vec()));
        }
        let flag = match self {
            Self { prefix: true, .. } => Some("--prefix"),
            Self { from_key: true, .. } => Some("--from-key"),
            _ => None,
        };
        let end = match (end.first(), flag) {
            (Some(_), Some(flag)) => {
                let message = format!("unexpected endkey argument with {flag} flag");
                return Err(Failure::arguments(message));
            }
            (Some(end), None) => end.as_bytes().to_vec(),
            (None, Some("--prefix")) => prefix_end(key),
            (None, Some(_)) => NO_END.to_vec(),
            (None, None) => Vec::new(),
        };
        Ok((key.to_vec(), end))
    }
}
