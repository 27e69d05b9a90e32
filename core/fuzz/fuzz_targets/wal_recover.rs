//! Fuzzes WAL recovery (see `src/testing/fuzz.rs`). Run it with:
//!
//! `cargo +nightly fuzz run wal_recover fuzz/corpus/wal_recover fuzz/seeds/wal_recover`
#![no_main]

use quorate_core::testing::fuzz;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::wal_recover(input));
