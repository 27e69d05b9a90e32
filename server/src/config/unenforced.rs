//! Reports security settings that other settings make ineffective.
//!
//! etcd starts with these combinations, so a member that replaces it must start too.

use super::flags::{Section, find_setting};
use super::notice::Notice;
use super::settings::Settings;

/// Reports etcd's security flags and variables in `given` that a configuration file overrides.
pub(super) fn replaced_by_file(given: &Settings, file: &Settings) -> Vec<Notice> {
    let reason = "--config-file replaces etcd's flags and variables; set it in the file";
    given
        .set_flags()
        .filter(|flag| matches!(flag.section, Section::Security | Section::Auth))
        .filter(|flag| given.is_changed(flag) && given.value(flag.name) != file.value(flag.name))
        .map(|flag| Notice::unenforced(flag.name, reason))
        .collect()
}

/// Reports certificate checks that no listener performs, and unknown token options.
pub(super) fn in_settings(settings: &Settings) -> Vec<Notice> {
    let client_urls = [
        "listen-client-urls",
        "listen-client-http-urls",
        "listen-metrics-urls",
    ];
    let mut notices = certificate_checks(settings, "client", "", &client_urls);
    notices.extend(certificate_checks(
        settings,
        "peer",
        "peer-",
        &["listen-peer-urls"],
    ));
    let token = settings.text("auth-token");
    for (name, _) in token.split(',').filter_map(|it| it.split_once('=')) {
        let is_jwt_option = matches!(name, "sign-method" | "pub-key" | "priv-key" | "ttl");
        if !is_jwt_option || !token.starts_with("jwt,") {
            let reason = format!("this token type has no option {name:?}; correct or remove it");
            notices.push(Notice::unenforced("auth-token", &reason));
        }
    }
    notices
}

fn certificate_checks(
    settings: &Settings,
    side: &str,
    prefix: &str,
    url_flags: &[&str],
) -> Vec<Notice> {
    let is_on = |name: &str| settings.is_changed(find_setting(name).expect("the setting exists"));
    let has = |name: &str| is_on(&format!("{prefix}{name}"));
    let mut checks = vec![
        format!("{prefix}client-cert-auth"),
        format!("{side}-cert-allowed-cn"),
        format!("{side}-cert-allowed-hostname"),
        format!("{side}-crl-file"),
    ];
    let mut urls = url_flags.iter().flat_map(|name| settings.urls(name));
    let reason = if !urls.any(|url| url.scheme.is_tls()) {
        format!("no {side} listener uses TLS; listen on an https URL")
    } else if has("auto-tls") && !has("cert-file") {
        checks.push(format!("{prefix}trusted-ca-file"));
        format!("auto TLS accepts every {side}; set {prefix}cert-file and {prefix}key-file")
    } else if !has("client-cert-auth") && !has("trusted-ca-file") {
        format!("a {side} can connect without a certificate; set {prefix}trusted-ca-file")
    } else {
        checks.retain(|name| name.contains("-allowed-") && settings.is_set(name) && !is_on(name));
        let reason = "an empty list allows every name; add a name or remove the setting";
        return checks
            .iter()
            .map(|name| Notice::unenforced(name, reason))
            .collect();
    };
    let ignored = checks.iter().filter(|name| is_on(name));
    ignored
        .map(|name| Notice::unenforced(name, &reason))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::flags;

    fn keys(notices: &[Notice]) -> String {
        let keys: Vec<_> = notices.iter().map(|it| it.fields[0].1.as_str()).collect();
        keys.join(" ")
    }

    #[test]
    fn ineffective_combinations_are_reported() {
        for (line, expected) in [
            ("--client-crl-file=a", "client-crl-file"),
            ("--client-crl-file=a --trusted-ca-file=b", ""),
            ("--auto-tls --trusted-ca-file=b", "trusted-ca-file"),
            ("--auto-tls --trusted-ca-file=b --cert-file=c", ""),
            ("--peer-cert-allowed-cn=a", "peer-cert-allowed-cn"),
            (
                "--client-cert-auth --client-cert-allowed-hostname=",
                "client-cert-allowed-hostname",
            ),
            ("--auth-token=jwt,tll=1m", "auth-token"),
            ("--auth-token=simple,ttl=1m", "auth-token"),
            ("--auth-token=jwt,ttl=1m", ""),
        ] {
            let settings = flags(&format!("--listen-client-urls=https://127.0.0.1:1 {line}"));
            assert_eq!(keys(&in_settings(&settings)), expected, "{line}");
        }
    }

    #[test]
    fn security_flags_that_a_file_does_not_repeat_are_reported() {
        let given = flags("--name=a --client-cert-auth --client-crl-file=b");
        let notices = replaced_by_file(&given, &flags("--client-cert-auth"));
        assert_eq!(keys(&notices), "client-crl-file");
    }
}
