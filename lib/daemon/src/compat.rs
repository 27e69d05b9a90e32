//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. `ci/semver.sh` checks that no released name is missing.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use crate::http_endpoints as pages;
}

#[rustfmt::skip]
pub(crate) mod http_endpoints {
    #[doc(hidden)] pub use crate::http_endpoints::HttpResponse as Answer;
}

#[cfg(not(madsim))]
#[rustfmt::skip]
pub(crate) mod http_endpoints_profiles {
    #[doc(hidden)] pub use crate::http_endpoints::profiles::handles_path as owns;
    #[doc(hidden)] pub use crate::http_endpoints::profiles::respond as answer;
}

#[rustfmt::skip]
pub(crate) mod log_captured {
    #[doc(hidden)] pub use crate::log::captured::normalize as steady;
}
