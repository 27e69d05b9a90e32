//! PEM parser for certificates and keys. It is as lenient as Go's parser. It also returns the same
//! error messages, because users search for those messages.

use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::prelude::Engine as _;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use x509_parser::asn1_rs::Sequence;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use crate::text;

/// Parses a certificate chain: the leaf certificate first, then the intermediates.
pub(super) fn chain(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    const CERTIFICATE: &str = "CERTIFICATE";
    let (found, skipped): (Vec<_>, Vec<_>) = blocks(text)
        .into_iter()
        .partition(|block| block.tag == CERTIFICATE);
    if !found.is_empty() {
        return Ok(found.into_iter().map(certificate).collect());
    }
    Err(match skipped.as_slice() {
        [] => "tls: failed to find any PEM data in certificate input".to_owned(),
        [only] if only.tag.ends_with("PRIVATE KEY") => {
            "tls: failed to find certificate PEM data in certificate input, \
             but did find a private key; PEM inputs may have been switched"
                .to_owned()
        }
        skipped => format!(
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input \
             after skipping PEM blocks of the following types: {}",
            tags(skipped)
        ),
    })
}

/// Returns the DER bytes of the first private key in `text`.
pub(super) fn private_key(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut blocks = blocks(text);
    let is_key = |block: &Block| block.tag == "PRIVATE KEY" || block.tag.ends_with(" PRIVATE KEY");
    if let Some(at) = blocks.iter().position(is_key) {
        return Ok(blocks.swap_remove(at).contents);
    }
    Err(match blocks.as_slice() {
        [] => "tls: failed to find any PEM data in key input".to_owned(),
        [only] if only.tag == "CERTIFICATE" => {
            "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        skipped => format!(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input \
             after skipping PEM blocks of the following types: {}",
            tags(skipped)
        ),
    })
}

/// Combines a certificate chain with its private key, and checks that the key matches the leaf.
pub(super) fn pair(
    chain: Vec<CertificateDer<'static>>,
    key: Vec<u8>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    const UNREADABLE: &str = "tls: failed to parse private key";
    // Detect the key format from the DER bytes instead of trusting the label in the PEM `BEGIN`
    // line. An encrypted key matches no format, so it is rejected here.
    let key = PrivateKeyDer::try_from(key).map_err(|_| UNREADABLE)?;
    let key = provider.key_provider.load_private_key(key);
    let pair = CertifiedKey::new(chain, key.map_err(|_| UNREADABLE)?);
    let (_, certificate) = X509Certificate::from_der(&pair.cert[0]).map_err(|_| MALFORMED)?;
    let expected = certificate.public_key();
    let actual = pair.key.public_key();
    let actual = actual.ok_or(UNREADABLE)?;
    let (_, actual) = SubjectPublicKeyInfo::from_der(&actual).map_err(|_| UNREADABLE)?;
    if actual.algorithm.algorithm != expected.algorithm.algorithm {
        return Err("tls: private key type does not match public key type".to_owned());
    }
    if actual.raw != expected.raw {
        return Err("tls: private key does not match public key".to_owned());
    }
    Ok(pair)
}

const MALFORMED: &str = "x509: malformed certificate";

/// Parses a CA bundle. Every PEM block in it must be a certificate.
pub(super) fn ca_bundle(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Vec<_> = blocks(text).into_iter().map(certificate).collect();
    certificates
        .iter()
        .try_for_each(|certificate| check_certificate(certificate))?;
    Ok(certificates)
}

/// Returns the revocation lists in `text`, or `None` if there is none or if one may be missing.
/// Comments and certificates between the lists are allowed.
pub(super) fn crls(text: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut lists = blocks(text);
    lists.retain(|block| block.tag != "CERTIFICATE");
    // `blocks` skips damaged blocks, so count their markers. Without the NUL bytes, the markers are
    // found even in a concatenation of UTF-8 and UTF-16 files.
    let raw = String::from_utf8_lossy(text).replace('\0', "");
    let markers = ["BEGIN X509 CRL", "END X509 CRL"].map(|it| raw.matches(it).count());
    // Every DER list contains the tag of an OID, which is a control character.
    let has_der = raw.contains('\x06');
    let is_complete = !lists.is_empty() && markers == [lists.len(); 2] && !has_der;
    is_complete.then(|| lists.into_iter().map(|block| block.contents).collect())
}

/// Base64 decoder that, like Go's, allows nonzero trailing bits.
const BASE64: GeneralPurpose = {
    let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    GeneralPurpose::new(&STANDARD, config)
};

/// A decoded PEM block.
struct Block {
    /// The type label from the `BEGIN` line, such as `CERTIFICATE`.
    tag: String,
    contents: Vec<u8>,
}

/// Returns all well-formed PEM blocks. Ignores any text between blocks. Inside a block, ignores
/// headers and blank lines.
fn blocks(text: &[u8]) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open = None;
    // Concatenated files can have a byte-order mark before each block.
    for line in text::decode_lossy(text)
        .split(['\n', '\r', '\u{feff}'])
        .map(str::trim)
    {
        let tag = |mark| line.strip_prefix(mark)?.strip_suffix("-----");
        if let Some(tag) = tag("-----BEGIN ") {
            open = Some((tag.to_owned(), String::new()));
        } else if let Some(end) = tag("-----END ") {
            let Some((tag, encoded)) = open.take().filter(|(tag, _)| tag == end) else {
                continue;
            };
            if let Ok(contents) = BASE64.decode(encoded) {
                blocks.push(Block { tag, contents });
            }
        } else if let Some((_, encoded)) = &mut open {
            let is_header = encoded.is_empty() && line.contains(':');
            encoded.extend(line.split_whitespace().filter(|_| !is_header));
        }
    }
    blocks
}

fn certificate(block: Block) -> CertificateDer<'static> {
    block.contents.into()
}

/// Checks that `der` parses as exactly one X.509 certificate.
pub(super) fn check_certificate(der: &[u8]) -> Result<(), String> {
    let message = match X509Certificate::from_der(der) {
        Ok(([], _)) => return Ok(()),
        Ok(_) => "x509: trailing data",
        // Valid DER that is not a certificate, for example a key.
        Err(_) if Sequence::from_der(der).is_ok() => "x509: malformed tbs certificate",
        Err(_) => MALFORMED,
    };
    Err(message.to_owned())
}

/// Formats the blocks' type labels as Go prints a slice, such as `[CERTIFICATE PRIVATE KEY]`.
fn tags(blocks: &[Block]) -> String {
    let tags: Vec<_> = blocks.iter().map(|block| block.tag.as_str()).collect();
    format!("[{}]", tags.join(" "))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};

    use super::super::info::TlsInfo;
    use super::super::suites;
    use super::*;

    /// An encrypted key, generated by `openssl pkcs8 -topk8`.
    const ENCRYPTED: &str = "\
-----BEGIN ENCRYPTED PRIVATE KEY-----
MIHsMFcGCSqGSIb3DQEFDTBKMCkGCSqGSIb3DQEFDDAcBAitBXjCrwIgtQICCAAw
DAYIKoZIhvcNAgkFADAdBglghkgBZQMEASoEEC1WrzCy0YrumGlKHgX+drAEgZAC
xsKo3U9MkSy63Tl+61ODnNYeKMemIH+IKCKsN8XaA7hCfNye5ZqmI2QX7OxiALC6
r8Oeb86xM8/8UHASqLB5bLYANchPbazwcCj3/N/uCZj5Z1s4AtKdk7T+ILs/Crld
WPDMnTtbM+la6f9fC6CuVsAZRnZb+1ST78RAMFgEVwaPifdMvuDRLQvMMGmNtZ4=
-----END ENCRYPTED PRIVATE KEY-----
";

    /// A key with legacy PEM encryption, generated by `openssl ec -aes128`.
    const ENCRYPTED_LEGACY: &str = "\
-----BEGIN EC PRIVATE KEY-----
Proc-Type: 4,ENCRYPTED
DEK-Info: AES-128-CBC,E4D9EBE6312F264B04329FBF83EF89F3

UvUBzBaoVvM5bL5prtwdwxEZaSbgER225njLl3638nJgsC+D+q5aRqFoIReLuD6D
FBRxuoOsQvVDjEUmRu/AanbjkY/P3q39uU/zYW1i+ixsCxGYCBE2ZrfY5vLiLquC
GyoooOsG7ug5ET9dX+MGaxE8PoODzXYQDE8+5kzojBk=
-----END EC PRIVATE KEY-----
";

    fn block(tag: &str, contents: &[u8]) -> String {
        let encoded = BASE64.encode(contents);
        format!("-----BEGIN {tag}-----\n{encoded}\n-----END {tag}-----\n")
    }

    /// Returns the error from loading the certificate and key, or an empty string if they are
    /// valid.
    fn load_error(certificate: &str, key: &str) -> String {
        let provider = suites::provider(&TlsInfo::default()).unwrap();
        let pair = chain(certificate.as_bytes()).and_then(|chain| {
            let key = private_key(key.as_bytes())?;
            check_certificate(&chain[0])?;
            pair(chain, key, &provider)
        });
        pair.map_or_else(|message| message, |_| String::new())
    }

    /// A certificate must parse the same with a byte-order mark, in UTF-16 as written by
    /// PowerShell, with CR or CRLF line endings, and with indentation copied from YAML.
    #[test]
    fn pem_accepts_any_encoding_and_line_ending() {
        let key = KeyPair::generate().unwrap();
        let signed = CertificateParams::default().self_signed(&key);
        let certificate = signed.unwrap().pem();
        let expected = chain(certificate.as_bytes()).unwrap();
        let with_bom = format!("\u{feff}{}", certificate.replace('\n', "\r\n"));
        let utf16 = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let indented = certificate.replace('\n', "\n    ").into_bytes();
        let cr_only = certificate.replace('\n', "\r").into_bytes();
        for bytes in [with_bom.into_bytes(), utf16, indented, cr_only] {
            assert_eq!(chain(&bytes).as_ref(), Ok(&expected));
        }
    }

    #[test]
    fn invalid_files_fail_with_go_error_messages() {
        let key = KeyPair::generate().unwrap();
        let signed = CertificateParams::default().self_signed(&key);
        let certificate = signed.unwrap().pem();
        let parameters = block("EC PARAMETERS", b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07");
        let other = |algorithm| KeyPair::generate_for(algorithm).unwrap();
        let (ed25519, other) = (other(&PKCS_ED25519), other(&PKCS_ECDSA_P256_SHA256));
        let (ed25519, other) = (ed25519.serialize_pem(), other.serialize_pem());
        let (der, key) = (key.serialize_der(), key.serialize_pem());
        let chain = format!("{certificate}{certificate}");
        let long = [&blocks(certificate.as_bytes())[0].contents, &b"more"[..]].concat();
        let (truncated, long) = (&long[..100], &long);
        let check = |certificate: &str, key: &str, expected: &str| {
            let error = load_error(certificate, key);
            assert_eq!(error, expected, "{certificate}\n{key}");
        };
        let key_with_parameters = format!("{parameters}{key}");
        check(&chain, &key_with_parameters, "");

        for text in ["", "text", &certificate.replace("\nM", "\n!")] {
            let expected = "tls: failed to find any PEM data in certificate input";
            check(text, &key, expected);
        }
        let expected = "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched";
        check(&key, &certificate, expected);
        let expected = "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following types: [EC PARAMETERS PRIVATE KEY]";
        check(&key_with_parameters, &key, expected);
        for (contents, key, expected) in [
            (&der[..], &*key, "x509: malformed tbs certificate"),
            (truncated, &key, "x509: malformed certificate"),
            (truncated, ENCRYPTED, "x509: malformed certificate"),
            (long, &key, "x509: trailing data"),
        ] {
            check(&block("CERTIFICATE", contents), key, expected);
        }

        let check_key = |key: &str, expected: &str| check(&certificate, key, expected);
        check_key("", "tls: failed to find any PEM data in key input");
        let expected = "tls: found a certificate rather than a key in the PEM for the private key";
        check_key(&certificate, expected);
        let expected = "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the following types: [EC PARAMETERS]";
        check_key(&parameters, expected);
        let truncated_key = block("PRIVATE KEY", &der[..40]);
        for key in [&truncated_key, ENCRYPTED, ENCRYPTED_LEGACY] {
            check_key(key, "tls: failed to parse private key");
        }
        let expected = "tls: private key type does not match public key type";
        check_key(&ed25519, expected);
        check_key(&other, "tls: private key does not match public key");
    }

    #[test]
    fn parser_skips_surrounding_text_and_malformed_blocks() {
        let text = "\
A note\r
# -----BEGIN CERTIFICATE-----
# YQ==
# -----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----\r
Header: a value

Yg==\r

-----END CERTIFICATE-----\r
-----BEGIN CERTIFICATE-----
damaged
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
Yg==
-----END PRIVATE KEY-----
 -----BEGIN CERTIFICATE-----
-----BEGIN PRIVATE KEY-----
Y2
Nj
ZB==
-----END PRIVATE KEY-----
-----BEGIN PRIVATE KEY-----
";
        let found = blocks(text.as_bytes());
        let found: Vec<_> = found
            .iter()
            .map(|block| (&*block.tag, &*block.contents))
            .collect();
        let expected: [(_, &[u8]); 2] = [("CERTIFICATE", b"b"), ("PRIVATE KEY", b"cccd")];
        assert_eq!(found, expected);
    }
}
