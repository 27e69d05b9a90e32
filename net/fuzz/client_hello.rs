//! libFuzzer entry point for `fuzz_client_hello`. Run it with:
//!
//! ```text
//! cargo +nightly fuzz run client_hello fuzz/corpus/client_hello fuzz/seeds/client_hello
//! ```
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| quorate_net::tls::server_name::fuzz_client_hello(input));
