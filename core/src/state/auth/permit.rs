//! Authorizes requests. Checks run in etcd's order, which determines the error that is returned.

use std::collections::BTreeSet;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::change::is_change;
use super::ranges::{Access, End};
use super::rules::has_role;
use super::{Identity, Rules};
use crate::primitives::error::RequestError;
use crate::primitives::types::LeaseId;
use crate::store::lease::Lessor;

/// Requires the `root` role if `request` is an admin request. Runs before all other checks.
pub(crate) fn permit_admin(
    rules: &Rules,
    identity: &Identity,
    request: &pb::InternalRaftRequest,
) -> Result<(), RequestError> {
    let needs_admin =
        is_change(request) || request.auth_user_list.is_some() || request.auth_role_list.is_some();
    if needs_admin {
        rules.permit_admin(identity)
    } else {
        Ok(())
    }
}

/// Checks that `identity` is authorized to make `request`, which is an entry of the Raft log. Admin
/// requests are not checked here, but by [`permit_admin`].
pub(crate) fn permit(
    rules: &Rules,
    lessor: &Lessor,
    identity: &Identity,
    request: &pb::InternalRaftRequest,
) -> Result<(), RequestError> {
    let mut authorizer = Authorizer::new(rules, lessor, identity);
    let admin_unless = |is_exempt| match is_exempt {
        true => Ok(()),
        false => rules.permit_admin(identity),
    };
    if let Some(put) = &request.put {
        authorizer.put(put)
    } else if let Some(delete) = &request.delete_range {
        authorizer.delete(delete)?;
        authorizer.read_previous(delete)
    } else if let Some(txn) = &request.txn {
        authorizer.txn(txn)
    } else if let Some(revoke) = &request.lease_revoke {
        authorizer.lease(LeaseId(revoke.id), Access::Write)
    } else if let Some(get) = &request.auth_user_get {
        admin_unless(get.name == identity.user)
    } else if let Some(get) = &request.auth_role_get {
        let user = rules.user(&identity.user);
        admin_unless(user.is_some_and(|user| has_role(user, &get.role)))
    } else {
        Ok(())
    }
}

/// Checks the permissions for a read-only transaction, which bypasses the Raft log.
pub fn permit_read_txn(
    rules: &Rules,
    identity: &Identity,
    txn: &pb::TxnRequest,
) -> Result<(), RequestError> {
    Authorizer::new(rules, &Lessor::default(), identity).txn(txn)
}

/// Checks read permission for a watch. An empty key is treated as the smallest key, `\0`.
pub fn permit_watch(
    rules: &Rules,
    identity: &Identity,
    create: &pb::WatchCreateRequest,
) -> Result<(), RequestError> {
    let key = if create.key.is_empty() {
        b"\0"
    } else {
        &create.key[..]
    };
    rules.permit_range(identity, key, &create.range_end)
}

/// Checks the permissions for a lease RPC that bypasses the Raft log. The user must be an admin or
/// have access to all keys attached to the lease. If `lease` is `None`, every lease is checked.
pub(crate) fn permit_lease(
    rules: &Rules,
    lessor: &Lessor,
    identity: &Identity,
    lease: Option<LeaseId>,
    writes: bool,
) -> Result<(), RequestError> {
    let access = if writes { Access::Write } else { Access::Read };
    let authorizer = Authorizer::new(rules, lessor, identity);
    match lease {
        Some(lease) => authorizer.lease(lease, access),
        None if rules.permit_admin(identity).is_ok() => Ok(()),
        // The order does not matter, because every forbidden key causes the same error.
        None => lessor
            .export()
            .try_for_each(|lease| authorizer.lease(LeaseId(lease.id), access)),
    }
}

struct Authorizer<'a> {
    rules: &'a Rules,
    lessor: &'a Lessor,
    identity: &'a Identity,
    /// The leases that earlier puts of this request have checked.
    checked_leases: BTreeSet<LeaseId>,
}

impl<'a> Authorizer<'a> {
    fn new(rules: &'a Rules, lessor: &'a Lessor, identity: &'a Identity) -> Self {
        Self {
            rules,
            lessor,
            identity,
            checked_leases: BTreeSet::new(),
        }
    }

    fn keys(&self, key: &[u8], range_end: &[u8], access: Access) -> Result<(), RequestError> {
        self.rules.permit(self.identity, key, range_end, access)
    }

    /// Checks the user's permissions for a put. If the put attaches the key to a lease, the user
    /// also needs write access to all keys of that lease. Revoking the lease requires the same
    /// access.
    fn put(&mut self, put: &pb::PutRequest) -> Result<(), RequestError> {
        self.keys(&put.key, &[], Access::Write)?;
        if self.checked_leases.insert(LeaseId(put.lease)) {
            self.lease(LeaseId(put.lease), Access::Write)?;
        }
        if put.prev_kv {
            self.keys(&put.key, &[], Access::Read)?;
        }
        Ok(())
    }

    fn delete(&self, delete: &pb::DeleteRangeRequest) -> Result<(), RequestError> {
        self.keys(&delete.key, &delete.range_end, Access::Write)
    }

    fn read_previous(&self, delete: &pb::DeleteRangeRequest) -> Result<(), RequestError> {
        if delete.prev_kv {
            self.keys(&delete.key, &delete.range_end, Access::Read)?;
        }
        Ok(())
    }

    /// Checks the user's permissions for a transaction. Both branches are checked, whichever one
    /// would run. Otherwise, a permission error could reveal which keys exist.
    fn txn(&mut self, txn: &pb::TxnRequest) -> Result<(), RequestError> {
        for compare in &txn.compare {
            self.keys(&compare.key, &compare.range_end, Access::Read)?;
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestRange(range)) => {
                    self.keys(&range.key, &range.range_end, Access::Read)?;
                }
                Some(Request::RequestPut(put)) => self.put(put)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.read_previous(delete)?;
                    self.delete(delete)?;
                }
                Some(Request::RequestTxn(txn)) => self.txn(txn)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Checks access to all keys of a lease. After each permitted key, the check skips to the end
    /// of the range that permits it, so its cost depends on the number of ranges and not of keys.
    fn lease(&self, lease: LeaseId, access: Access) -> Result<(), RequestError> {
        if self.rules.permit_admin(self.identity).is_ok() {
            return Ok(());
        }
        let mut next = self.lessor.first_key_from(lease, b"");
        // A lease without keys is permitted even if the identity is stale or unknown.
        if next.is_some()
            && let Some(ranges) = self.rules.ranges_of(self.identity)?
        {
            while let Some(key) = next {
                next = match ranges.end_of_range_with(key, access) {
                    Some(End::Before(end)) => self.lessor.first_key_from(lease, end),
                    Some(End::Unbounded) => None,
                    None => return Err(RequestError::PermissionDenied),
                };
            }
        }
        Ok(())
    }
}
