//! The cluster engine. Random runs, scenarios, crash points and the embedded cluster are all
//! configurations of `world`, which hosts the `machine`s.

pub(crate) mod machine;
pub mod run;
#[doc(hidden)]
pub mod world;
