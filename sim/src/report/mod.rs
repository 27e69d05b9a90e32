//! Presents a recorded run: as evidence, as an HTML report and in the debugger. Also compares
//! the figures of many runs.

pub mod comparison;
#[doc(hidden)]
pub mod debug;
#[doc(hidden)]
pub mod evidence;
#[doc(hidden)]
pub mod page;
