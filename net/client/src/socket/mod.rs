//! Address parsing and dialing, which `quorate-net` shares. Not meant for applications.

mod alert;
#[cfg(not(madsim))]
mod dial;
mod intercept;
mod lookup;
mod target;

pub use self::alert::{AlertRecorder, TlsRejection};
#[cfg(not(madsim))]
pub use self::dial::{dial_from, dial_unix};
pub use self::intercept::{Intercepted, Interceptor};
pub use self::lookup::{Lookups, lookup_host};
pub use self::target::{Target, TlsPolicy, parse};

/// Returns the message of the innermost error, because hyper wraps OS errors in several layers.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
