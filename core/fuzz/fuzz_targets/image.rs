//! Fuzzes the checkpoint reader (see `src/testing/fuzz.rs`). Run it with:
//!
//! `cargo +nightly fuzz run image fuzz/corpus/image fuzz/seeds/image`
#![no_main]

use quorate_core::testing::fuzz;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::image(input));
