//! libFuzzer entry point for `fuzz_http2_frames`. Run it with:
//!
//! ```text
//! cargo +nightly fuzz run http2_frames fuzz/corpus/http2_frames fuzz/seeds/http2_frames
//! ```
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| quorate_net::http2::inbound::fuzz_http2_frames(input));
