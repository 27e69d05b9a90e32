//! libFuzzer entry point for `peer_frames` in `targets.rs`. Run it with:
//!
//! ```text
//! cargo +nightly fuzz run peer_frames fuzz/corpus/peer_frames fuzz/seeds/peer_frames
//! ```
#![no_main]

mod targets;

libfuzzer_sys::fuzz_target!(|input: &[u8]| targets::peer_frames(input));
