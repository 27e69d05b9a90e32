//! Cipher suites that hash a ClientHello as the client sent it, even if its server name is hidden.

use std::sync::LazyLock;

use tokio_rustls::rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES;
use tokio_rustls::rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use tokio_rustls::rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use tokio_rustls::rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

use super::hello::restore;

/// rustls needs static references, so each suite is wrapped once and never freed.
static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
    LazyLock::new(|| ALL_CIPHER_SUITES.iter().map(wrap_suite).collect());

/// Returns `provider` with the same cipher suites, whose transcripts restore the server name.
pub(in crate::tls) fn restore_in_hashes(provider: &CryptoProvider) -> CryptoProvider {
    let mut provider = provider.clone();
    for suite in &mut provider.cipher_suites {
        let wrapped = SUITES.iter().find(|it| it.suite() == suite.suite());
        *suite = *wrapped.expect("all suites come from AWS-LC");
    }
    provider
}

fn wrap_suite(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let wrap = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(RestoringHash(common.hash_provider))),
        ..*common
    };
    match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let common = wrap(&suite.common);
            SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let common = wrap(&suite.common);
            SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*suite })))
        }
    }
}

struct RestoringHash(&'static dyn Hash);

impl Hash for RestoringHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

/// A transcript hash. rustls adds only whole handshake messages to it.
struct RestoringContext(Box<dyn Context>);

impl Context for RestoringContext {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, messages: &[u8]) {
        self.0.update(&restore(messages));
    }
}
