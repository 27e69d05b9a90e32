//! The syntax and layout of etcd's configuration file. The server and `quoratectl check migration`
//! share this module, so that they report the same keys.

pub mod audit;
pub mod yaml;

/// The keys of one nested section of the configuration file, as (YAML key, name of the flag that it
/// sets).
pub type Keys = &'static [(&'static str, &'static str)];

/// The nested sections ("groups") of the configuration file, each identified by its dotted path. If
/// the table contains a section `a.b`, it must also contain the parent section `a`.
pub const GROUPS: [(&str, Keys); 9] = [
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            (
                "skip-client-san-verification",
                "client-skip-client-san-verification",
            ),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            (
                "skip-client-san-verification",
                "peer-skip-client-san-verification",
            ),
        ],
    ),
    // etcd reads a Go field without a JSON tag under the field's name. These keys are the only way
    // to set a revocation list in a file.
    ("clienttlsinfo", &[("crlfile", "client-crl-file")]),
    ("peertlsinfo", &[("crlfile", "peer-crl-file")]),
    (
        "socket-options",
        &[
            ("reuse-port", "socket-reuse-port"),
            ("reuse-address", "socket-reuse-address"),
        ],
    ),
    ("discovery-config", &[("token", "discovery-token")]),
    (
        "discovery-config.client",
        &[
            ("endpoints", "discovery-endpoints"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("request-timeout", "discovery-request-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    ),
    (
        "discovery-config.client.secure",
        &[
            ("insecure-transport", "discovery-insecure-transport"),
            (
                "insecure-skip-tls-verify",
                "discovery-insecure-skip-tls-verify",
            ),
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("server-name", "discovery-server-name"),
        ],
    ),
    (
        "discovery-config.client.auth",
        &[
            ("username", "discovery-user"),
            ("password", "discovery-password"),
        ],
    ),
];

/// Returns the keys of the section with the dotted path `group`.
pub fn group_keys(group: &str) -> Option<Keys> {
    let (_, keys) = GROUPS.iter().find(|(path, _)| *path == group)?;
    Some(keys)
}
