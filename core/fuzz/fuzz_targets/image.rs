//! Fuzzes the checkpoint reader (see `targets.rs`). Run it with:
//!
//! `cargo +nightly fuzz run image fuzz/corpus/image fuzz/seeds/image`
#![no_main]

#[path = "../targets.rs"]
#[expect(dead_code, reason = "each binary runs one target")]
mod targets;

libfuzzer_sys::fuzz_target!(|input: &[u8]| targets::image(input));
