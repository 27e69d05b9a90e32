//! Tests of the client adapter and the parsers.

mod client;
mod keep_alive;
// Next to the fuzz targets, so that both can use the `targets` module.
#[path = "../../fuzz/replay.rs"]
mod fuzz_seeds;
