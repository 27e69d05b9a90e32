//! The replicated state: members, users and roles, and how a committed entry changes them and the
//! store.

pub mod apply;
pub mod auth;
pub mod member;
pub(crate) mod response;
