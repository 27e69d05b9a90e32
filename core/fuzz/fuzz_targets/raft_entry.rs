//! Fuzzes the decoding of Raft entries and messages (see `src/testing/fuzz.rs`). Run it with:
//!
//! `cargo +nightly fuzz run raft_entry fuzz/corpus/raft_entry fuzz/seeds/raft_entry`
#![no_main]

use quorate_core::testing::fuzz;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::raft_entry(input));
