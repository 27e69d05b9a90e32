//! Authentication, password handling and read-only auth requests in the reference model.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;

use super::{Applied, Auth, Changed, Permitted, ROOT, User, insert_new};

impl Auth {
    /// Handles an auth request that changes no state, and returns its response. Returns `None` for
    /// any other request.
    pub(super) fn apply_query(
        &self,
        index: u64,
        request: &pb::InternalRaftRequest,
        response_header: pb::ResponseHeader,
    ) -> Option<Applied> {
        let header = Some(response_header);
        if let Some(auth_request) = &request.authenticate {
            let token = self.authenticate(auth_request).map(|()| {
                // The token's suffix is the index of the Raft entry that precedes this
                // `Authenticate` entry. A member that receives the token uses the suffix to tell
                // whether it has applied enough of the log to recognize the token.
                format!("{}.{}", auth_request.simple_token, index - 1)
            });
            let to_response = |token| pb::AuthenticateResponse { header, token };
            return Some(token.map(to_response).map(Response::Authenticate));
        }
        if let Some(get) = &request.auth_user_get {
            let user = self.users.get(&get.name).ok_or(RequestError::UserNotFound);
            let to_response = |user: &User| pb::AuthUserGetResponse {
                header,
                roles: user.roles.iter().cloned().collect(),
            };
            return Some(user.map(to_response).map(Response::UserGet));
        }
        if let Some(get) = &request.auth_role_get {
            let role = self.roles.get(&get.role).ok_or(RequestError::RoleNotFound);
            let everything = Permission {
                perm_type: Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(b"\0"),
            };
            let to_response = |granted: &Vec<Permission>| pb::AuthRoleGetResponse {
                header,
                perm: match get.role == ROOT {
                    true => vec![everything],
                    false => granted.clone(),
                },
            };
            return Some(role.map(to_response).map(Response::RoleGet));
        }
        Some(Ok(if request.auth_status.is_some() {
            Response::AuthStatus(pb::AuthStatusResponse {
                header,
                enabled: self.enabled,
                auth_revision: self.revision,
            })
        } else if request.auth_user_list.is_some() {
            let users = self.users.keys().cloned().collect();
            Response::UserList(pb::AuthUserListResponse { header, users })
        } else if request.auth_role_list.is_some() {
            let roles = self.roles.keys().cloned().collect();
            Response::RoleList(pb::AuthRoleListResponse { header, roles })
        } else {
            return None;
        }))
    }

    /// Checks that the user may log in with a password. The password itself was verified before the
    /// request was proposed.
    fn authenticate(&self, request: &pb::InternalAuthenticateRequest) -> Permitted {
        if !self.enabled {
            return Err(RequestError::AuthNotEnabled);
        }
        let user = self.users.get(&request.name);
        let is_allowed = user.is_some_and(|user| !user.no_password);
        is_allowed.then_some(()).ok_or(RequestError::AuthFailed)
    }

    pub(super) fn add_user(&mut self, add: &pb::AuthUserAddRequest) -> Changed {
        let no_password = add.options.is_some_and(|options| options.no_password);
        let exists = self.users.contains_key(&add.name);
        let password = match no_password || exists || add.name.is_empty() {
            true => Bytes::new(),
            false => decode_password(&add.hashed_password)?,
        };
        let errors = (RequestError::UserEmpty, RequestError::UserAlreadyExist);
        let user = User {
            roles: BTreeSet::new(),
            password,
            no_password,
        };
        insert_new(&mut self.users, &add.name, user, errors)
    }

    /// Changes a user's password. A user created with `no_password` stays without one.
    pub(super) fn change_password(
        &mut self,
        change: &pb::AuthUserChangePasswordRequest,
    ) -> Changed {
        let user = self.users.get_mut(&change.name);
        let user = user.ok_or(RequestError::UserNotFound)?;
        if !user.no_password {
            user.password = decode_password(&change.hashed_password)?;
        }
        Ok(true)
    }
}

/// Returns the error that etcd reports for a password hash that is not valid base64.
pub fn unreadable_password() -> RequestError {
    let text = "auth: authentication failed, password was given for no password user";
    RequestError::Other(text.into())
}

/// Decodes a base64 password hash, ignoring line breaks.
fn decode_password(text: &str) -> Result<Bytes, RequestError> {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let symbols = text.bytes().filter(|symbol| !b"\r\n=".contains(symbol));
    let (mut bytes, mut rest, mut bits) = (Vec::new(), 0_u32, 0);
    for symbol in symbols {
        let value = ALPHABET.iter().position(|known| *known == symbol);
        let value = value.ok_or_else(unreadable_password)?;
        rest = rest << 6 | value as u32;
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            bytes.push((rest >> bits) as u8);
            rest &= (1 << bits) - 1;
        }
    }
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_decoding_ignores_line_breaks() {
        assert_eq!(decode_password("b2xk\r\nZXI="), Ok("older".into()));
        assert_eq!(decode_password(""), Ok(Bytes::new()));
        assert_eq!(decode_password("?"), Err(unreadable_password()));
    }
}
