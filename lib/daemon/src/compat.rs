//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use crate::http_endpoints as pages;
}

#[rustfmt::skip]
pub(crate) mod http_endpoints {
    #[doc(hidden)] #[deprecated = "use `HttpResponse`"] pub type Answer = crate::http_endpoints::HttpResponse;
}

#[cfg(not(madsim))]
#[rustfmt::skip]
pub(crate) mod http_endpoints_profiles {
    #[doc(hidden)] #[deprecated = "use `handles_path`"] pub fn owns(path: &str) -> bool { crate::http_endpoints::profiles::handles_path(path) }
    #[doc(hidden)] #[deprecated = "use `respond`"] pub async fn answer<B>(request: &http::Request<B>, arguments: &[String]) -> crate::http_endpoints::HttpResponse { crate::http_endpoints::profiles::respond(request, arguments).await }
}

#[rustfmt::skip]
pub(crate) mod log_captured {
    #[doc(hidden)] #[deprecated = "use `normalize`"] pub fn steady(line: &str) -> String { crate::log::captured::normalize(line) }
}
