//! The console's API for users, roles and permissions. The browser computes the effective
//! permissions on a key from this data.

use quorate_net::client::Client;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use serde::Serialize;
use tonic::Code;

use super::octets::Octets;
use super::response::ApiError;

/// The auth state that the console shows: the enabled flag, the users, and the roles with their
/// permissions.
#[derive(Debug, Default, Serialize)]
pub(crate) struct AuthOverview {
    enabled: bool,
    /// Whether the lists are incomplete, because the console's own user lacks permission to list
    /// all users. `users` then contains only that user, and `roles` contains only that user's
    /// roles.
    partial: bool,
    users: Vec<User>,
    roles: Vec<Role>,
}

#[derive(Debug, Serialize)]
struct User {
    name: String,
    roles: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Role {
    name: String,
    permissions: Vec<Permission>,
}

/// A permission on a key range. As in etcd, an empty `end` means the single key, and `\0` means no
/// upper bound.
#[derive(Debug, Serialize)]
struct Permission {
    read: bool,
    write: bool,
    key: Octets,
    end: Octets,
}

/// Returns whether the cluster denies the console's user the operations that need the root role.
pub(crate) async fn lacks_root(client: &Client) -> Result<bool, ApiError> {
    // Listing roles needs the root role. This also works for a user that a certificate names.
    match client.role_list(pb::AuthRoleListRequest {}).await {
        Ok(_) => Ok(false),
        Err(error) if error.code() == Code::PermissionDenied => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Reads all users and roles. If listing the users is denied, reads only the user `caller` and that
/// user's roles. `caller` is the user that the console is logged in as.
pub(crate) async fn auth_overview(
    client: &Client,
    caller: Option<&str>,
) -> Result<AuthOverview, ApiError> {
    let mut overview = AuthOverview::default();
    let status = client.auth_status(pb::AuthStatusRequest {}).await;
    overview.enabled = status.is_ok_and(|status| status.enabled);
    let (users, roles) = match client.user_list(pb::AuthUserListRequest {}).await {
        Ok(users) => {
            let roles = client.role_list(pb::AuthRoleListRequest {}).await?;
            (users.users, roles.roles)
        }
        Err(error) if error.code() == Code::PermissionDenied => {
            overview.partial = true;
            overview.enabled = true;
            (caller.map(str::to_owned).into_iter().collect(), Vec::new())
        }
        Err(error) => return Err(error.into()),
    };
    let mut names = roles;
    for name in users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let roles = client.user_get(request).await?.roles;
        if overview.partial {
            names.clone_from(&roles);
        }
        overview.users.push(User { name, roles });
    }
    for name in names {
        let request = pb::AuthRoleGetRequest { role: name.clone() };
        let permissions = client.role_get(request).await?.perm;
        let permissions = permissions.into_iter().map(|permission| Permission {
            read: permission.perm_type() != Type::Write,
            write: permission.perm_type() != Type::Read,
            key: permission.key[..].into(),
            end: permission.range_end[..].into(),
        });
        let permissions = permissions.collect();
        overview.roles.push(Role { name, permissions });
    }
    Ok(overview)
}
