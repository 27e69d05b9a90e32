//! The typed API, with one file per service. It only builds requests and converts responses.

#[macro_use]
mod macros;

mod auth;
mod client;
mod cluster;
mod concurrency;
mod key_range;
mod kv;
mod lease;
mod maintenance;
mod records;
mod txn;
mod watch;

pub use self::auth::*;
pub use self::client::*;
pub use self::cluster::*;
pub use self::concurrency::*;
#[doc(hidden)]
pub use self::key_range::prefix_end;
pub use self::kv::*;
pub use self::lease::*;
pub use self::maintenance::*;
pub use self::records::*;
pub use self::txn::*;
pub use self::watch::*;
