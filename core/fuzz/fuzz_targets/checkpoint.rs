//! Fuzzes the checkpoint reader (see `src/testing/fuzz.rs`). Run it with:
//!
//! `cargo +nightly fuzz run checkpoint fuzz/corpus/checkpoint fuzz/seeds/checkpoint`
#![no_main]

use quorate_core::testing::fuzz;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::checkpoint(input));
