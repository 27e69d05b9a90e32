//! Finds the security settings in a configuration file that Quorate would not enforce.
//!
//! A restriction that etcd enforces and Quorate lacks prevents startup. Any other such key is
//! reported, but the member starts, as etcd does.

use super::group_keys;
use super::yaml::{Data, Node};

/// An unknown key concerns security if its path contains one of these strings. They match every
/// security section, and also misspelled sections and keys at the wrong level.
const SECURITY_WORDS: [&str; 12] = [
    "allowed",
    "auth",
    "ca-file",
    "cert",
    "cipher",
    "crl",
    "discovery-user",
    "key-file",
    "secur",
    "tls",
    "transport",
    "whitelist",
];

/// The valid top-level keys that contain one of [`SECURITY_WORDS`].
const TOP_LEVEL: [&str; 8] = [
    "auth-token",
    "auth-token-ttl",
    "cipher-suites",
    "host-whitelist",
    "require-auth",
    "self-signed-cert-validity",
    "tls-max-version",
    "tls-min-version",
];

/// A security setting that Quorate would not enforce.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finding {
    /// The key's dotted path, in lowercase.
    pub key: String,
    /// Whether the key prevents startup.
    pub is_fatal: bool,
    /// The key's fault, for a message.
    pub problem: &'static str,
    /// The change that fixes it.
    pub remedy: &'static str,
}

/// Returns the findings for a whole configuration file.
pub fn findings(document: &Node) -> Vec<Finding> {
    let mut findings = Vec::new();
    visit("", document, &mut findings);
    findings
}

fn visit(group: &str, node: &Node, findings: &mut Vec<Finding>) {
    let path = |name: &str| match group {
        "" => name.to_owned(),
        _ => format!("{group}.{name}"),
    };
    let concerns_security = |key: &String| SECURITY_WORDS.iter().any(|word| key.contains(word));
    let discarded = node.discarded_keys().map(path);
    findings.extend(discarded.filter(concerns_security).map(|key| Finding {
        key,
        is_fatal: false,
        problem: "discarded value",
        remedy: "set the key only once, in the first YAML document",
    }));
    for (name, value) in node.entries() {
        let key = path(&name);
        let is_known = match group_keys(group) {
            Some(keys) => keys.iter().any(|it| it.0 == name),
            None => TOP_LEVEL.contains(&name.as_str()),
        };
        if group_keys(&key).is_some() {
            visit(&key, value, findings);
        } else if let Some(remedy) = unsupported(group, &name) {
            if !is_zero(value) {
                findings.push(Finding {
                    key,
                    is_fatal: true,
                    problem: "unsupported key",
                    remedy,
                });
            }
        } else if !is_known && !matches!(value.data, Data::Null) && concerns_security(&key) {
            let remedy = match key.contains("crl") {
                true => "set CRLFile in the section ClientTLSInfo or PeerTLSInfo",
                false => "correct the key's spelling or section, or remove the key",
            };
            findings.push(Finding {
                key,
                is_fatal: false,
                problem: "unknown key",
                remedy,
            });
        }
    }
}

/// Returns the remedy for a key that etcd enforces and Quorate lacks.
fn unsupported(group: &str, name: &str) -> Option<&'static str> {
    Some(match group {
        "clienttlsinfo" | "peertlsinfo" => match name {
            "allowedcn" => "use allowed-cn in the transport security section",
            "allowedhostname" | "servername" => {
                "use allowed-hostname in the transport security section"
            }
            "ciphersuites" => "use the top-level key cipher-suites",
            "emptycn" => "remove the key",
            _ => return None,
        },
        "discovery-config.client.auth" if name == "token" => "use username and password",
        // A URL's scheme decides whether the listener uses TLS.
        "" => match name {
            "listenclienturls" => "use listen-client-urls",
            "listenclienthttpurls" => "use listen-client-http-urls",
            "listenpeerurls" => "use listen-peer-urls",
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns whether `node` is a zero value in Go, which leaves a setting off.
fn is_zero(node: &Node) -> bool {
    match &node.data {
        Data::Null => true,
        Data::Scalar(text) => matches!(&**text, "" | "false"),
        Data::Sequence(items) => items.is_empty(),
        Data::Mapping(pairs) => pairs.is_empty(),
    }
}
