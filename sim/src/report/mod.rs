//! Presents a recorded run: as evidence, as an HTML report and in the debugger. Also compares
//! the figures of many runs.

pub mod comparison;
pub mod debug;
pub mod evidence;
pub mod page;
mod timeline;
