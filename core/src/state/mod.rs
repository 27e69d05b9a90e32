//! The replicated state: members, users and roles, and how a committed entry changes them and the
//! store.

pub(crate) mod apply;
pub mod auth;
pub(crate) mod member;
pub(crate) mod response;
