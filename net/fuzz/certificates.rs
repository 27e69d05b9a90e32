//! libFuzzer entry point for certificates, revocation lists and PEM. Run it with:
//!
//! ```text
//! cargo +nightly fuzz run certificates fuzz/corpus/certificates fuzz/seeds/certificates
//! ```
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| quorate_net::tls::fuzz_certificates(input));
