//! Tests of JWT key loading, with keys in the formats that OpenSSL writes.

mod pem;

use super::*;
use pem::*;

fn load(method: &str, public: Option<&str>, private: Option<&str>) -> Result<Keys, KeyError> {
    let method = Method::from_name(method).unwrap();
    let [public, private] = [public, private].map(|pem| pem.map(str::as_bytes));
    Keys::load(method, public, private)
}

#[test]
fn public_key_verifies_signatures_of_its_private_key() {
    for (method, private, public) in [
        ("RS256", RSA_PKCS1, RSA_PUBLIC),
        ("RS384", RSA_PKCS1, RSA_PUBLIC),
        ("RS512", RSA_PKCS8, RSA_PUBLIC),
        ("PS256", RSA_PKCS8, RSA_PUBLIC),
        ("PS384", RSA_PKCS8, RSA_PUBLIC),
        ("PS512", RSA_PKCS8, RSA_PUBLIC),
        ("ES256", P256_SEC1, P256_PUBLIC),
        ("ES256", P256_PKCS8, P256_PUBLIC),
        ("ES384", P384_SEC1, P384_PUBLIC),
        ("ES512", P521_SEC1, P521_PUBLIC),
        ("EdDSA", ED25519_PKCS8, ED25519_PUBLIC),
    ] {
        let signing = load(method, None, Some(private)).expect(method);
        let both = load(method, Some(public), Some(private));
        assert!(both.is_ok(), "{method}: {both:?}");
        let verifying = load(method, Some(public), None).expect(method);
        assert!(signing.id() == verifying.id(), "{method}");
        let p384 = load("ES384", Some(P384_PUBLIC), None).unwrap();
        assert_eq!(signing.id() == p384.id(), method == "ES384");
        let signature = signing.sign(b"text").unwrap();
        for keys in [&signing, &verifying] {
            assert!(keys.verify(b"text", &signature), "{method}");
            assert!(!keys.verify(b"other", &signature), "{method}");
        }
        assert_eq!(verifying.sign(b"text"), Err(IssueError::VerifyOnly));
    }
}

/// etcd uses the exact bytes of the key file as the HMAC secret, including any byte order mark.
#[test]
fn byte_order_mark_is_ignored_in_pem_but_kept_in_hmac_secret() {
    let with_bom = |pem: &str| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let (public, private) = (with_bom(P256_PUBLIC), with_bom(P256_PKCS8));
    let keys = load("ES256", Some(&public), Some(&private));
    assert!(keys.is_ok(), "{keys:?}");
    let plain = load("HS256", None, Some("secret")).unwrap();
    let with_bom = load("HS256", None, Some(&with_bom("secret"))).unwrap();
    assert_ne!(plain.sign(b"text"), with_bom.sign(b"text"));
}

#[test]
fn mismatched_keys_are_rejected() {
    let error = |method, public, private| load(method, public, private).unwrap_err().to_string();
    let mismatch = error("ES256", Some(P256_OTHER_PUBLIC), Some(P256_SEC1));
    assert_eq!(mismatch, "auth: public and private keys don't match");
    let missing = "auth: missing key data";
    assert_eq!(error("RS256", None, None), missing);
    assert_eq!(error("HS256", Some(RSA_PUBLIC), None), missing);
    for (method, public, private) in [
        ("ES256", None, Some(RSA_PKCS8)),
        ("ES256", None, Some(P384_SEC1)),
        ("ES512", None, Some(P384_SEC1)),
        ("RS256", None, Some(P256_SEC1)),
        ("EdDSA", None, Some(P256_PKCS8)),
        ("RS256", Some("nonsense"), None),
        ("RS256", None, Some("nonsense")),
    ] {
        let error = error(method, public, private);
        assert!(error.contains("auth: cannot read the"), "{method}: {error}");
    }
}

#[test]
fn debug_output_omits_the_secret() {
    let keys = load("HS256", None, Some("a secret")).unwrap();
    assert_eq!(
        format!("{keys:?}"),
        "Keys { method: HS256, signs: true, .. }"
    );
}

#[test]
fn certificate_is_accepted_as_public_key() {
    for (method, private, public) in [
        ("RS256", RSA_PKCS8, RSA_CERTIFICATE),
        ("ES256", P256_SEC1, P256_CERTIFICATE),
    ] {
        let both = load(method, Some(public), Some(private));
        assert!(both.is_ok(), "{method}: {both:?}");
        let verifying = load(method, Some(public), None).unwrap();
        let signature = both.unwrap().sign(b"text").unwrap();
        assert!(verifying.verify(b"text", &signature), "{method}");
    }
    let corrupted = &RSA_CERTIFICATE.replace("MII", "MIA");
    assert!(load("RS256", Some(corrupted), None).is_err());
    assert!(load("EdDSA", Some(P256_CERTIFICATE), None).is_err());
    let other = load("RS256", Some(P256_CERTIFICATE), Some(RSA_PKCS8));
    assert!(other.is_err(), "an ECDSA certificate with an RSA key");
}
