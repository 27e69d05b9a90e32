//! Generates `docs/reference/configuration.md` from the flag table and the file's keys.

use quorate_testkit::reference::Page;

use super::{GROUPS, flag_for_key};
use crate::config::flags::{FLAGS, Flag, Support, find};
use crate::config::gates::GATES;
use crate::config::help::SECTIONS;

const EXTENSION_RULES: [(&str, &str); 6] = [
    (
        "Sources",
        "These rules cover the sections marked \"Quorate only\". With `--config-file`, a key in the \
         file takes precedence over the flag, and the flag over the `QUORATE_` variable. A member \
         logs the resulting values at startup as `effective Quorate settings`, without the password.",
    ),
    (
        "Durations",
        "Every duration except 0 needs a unit: `ms`, `s`, `m` (minutes), `h`, `d` or `w`. In a file, \
         a plain number counts as nanoseconds if it amounts to at least 1m for the backup keys, 1ms \
         for `leave-slow-disk-after`, 100ms for `promote-learners-after`, or 1s for the others.",
    ),
    (
        "Sizes",
        "A plain number counts bytes. `512M` and `512MB` are decimal; `512Mi` and `512MiB` are binary.",
    ),
    (
        "Prefix quotas",
        "Separate quotas with commas, spaces or line breaks. A file can also use a list, or a \
         mapping such as `{/jobs/: 100MB, /cache/: 1GiB}`. Prefixes have no wildcards.",
    ),
    (
        "Warnings",
        "An empty, repeated, overridden or misspelled setting is logged as `a setting does not \
         apply as written` or `a security setting has no effect`. An unlikely value, such as a \
         retention below one hour, applies and is logged as `a setting looks like a mistake`.",
    ),
    (
        "Errors",
        "An invalid value prevents startup. So does a slightly misspelled `backup-key-file`, \
         `backup-retention`, `require-auth` or `initial-root-password`, unless the correct name is \
         set too.",
    ),
];

#[test]
fn reference_page_is_current() {
    let mut page = Page::new(
        "Server flags and configuration keys",
        "Flags can also be set with environment variables: `--data-dir` is `ETCD_DATA_DIR` or \
         `QUORATE_DATA_DIR`. With `--config-file`, a member ignores etcd's flags and their \
         variables. A key in that YAML file has the name of its flag, unless another key is shown \
         here. A dot in a key stands for a nested mapping, as in \
         [this example](../systemd/quorate.yml).",
    );
    page.heading(2, "Quorate's own settings");
    for (topic, rule) in EXTENSION_RULES {
        page.entry(&format!("**{topic}**"), rule);
    }
    for (section, title) in SECTIONS {
        page.heading(2, title);
        for flag in FLAGS.iter().filter(|flag| flag.section == section) {
            page.entry(&term(flag), &describe(flag.help, flag.support));
        }
    }
    page.heading(2, "Keys without a flag");
    for (key, setting) in nested_keys().filter(|(_, setting)| find(setting).is_none()) {
        let description = match setting {
            "client-cert-allowed-cn" => "Common names that a client certificate may have.",
            "client-skip-client-san-verification" => "Do not check metrics clients' addresses.",
            "discovery-server-name" => "Name to expect in the discovery cluster's certificate.",
            other => panic!("describe the setting {other} here"),
        };
        page.entry(&format!("`{key}`"), description);
    }
    page.heading(2, "Feature gates");
    for gate in &GATES {
        let default = format!("Default: {}.", gate.default);
        page.entry(
            &format!("`{}`", gate.name),
            &describe(&default, gate.support),
        );
    }
    page.assert_current("configuration.md");
}

fn term(flag: &Flag) -> String {
    let mut term = format!("`--{}`", flag.name);
    match flag.default {
        "" if flag.name == "data-dir" => term += ", default `NAME.etcd`",
        "" => {}
        default => term += &format!(", default `{default}`"),
    }
    let keys = nested_keys().filter(|(_, setting)| *setting == flag.name);
    let keys: Vec<_> = keys.map(|(key, _)| format!("`{key}`")).collect();
    if !keys.is_empty() {
        term += &format!(", key {}", keys.join(" or "));
    } else if flag_for_key("", flag.name).is_none() {
        term += ", no key";
    }
    term
}

fn describe(text: &str, support: Support) -> String {
    match support {
        Support::Works | Support::Obsolete => text.to_owned(),
        Support::NoEffect(reason) => format!("{text} No effect: {reason}."),
        Support::NotYet => format!("{text} Not supported yet."),
    }
}

/// Returns the path of each nested key, and the name of its setting.
fn nested_keys() -> impl Iterator<Item = (String, &'static str)> {
    GROUPS.into_iter().flat_map(|(group, keys)| {
        let setting = move |key| Some((format!("{group}.{key}"), flag_for_key(group, key)?.name));
        keys.iter().filter_map(move |(key, _)| setting(*key))
    })
}
