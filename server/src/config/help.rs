//! The output of `--help` and `--version`, and the usage text printed after a flag error.

use super::ETCD_VERSION;
use super::flags::{FLAGS, Flag, Kind, Section, Support};
use super::gates::GATES;

/// Returns the usage summary, which is printed at the top of `--help` and after a flag error.
pub(super) fn usage() -> String {
    "Usage:

  quorate [flags]
    Start a member.

  quorate --version
    Print the version.

  quorate -h | --help
    List all flags.

  quorate --config-file PATH
    Start a member from a YAML configuration file, ignoring etcd's flags and environment variables.
    Quorate's own flags and variables apply unless the file sets them.
    Write durations in the file with a unit, such as 10m.

  quorate gateway
    Run a TCP proxy that forwards client connections to the members.

  quorate grpc-proxy
    Run a gRPC proxy that caches reads and coalesces watches and lease keep-alives.

Flags can also be set with environment variables: --data-dir is ETCD_DATA_DIR or QUORATE_DATA_DIR.
"
    .to_owned()
}

pub(super) const SECTIONS: [(Section, &str); 12] = [
    (Section::Member, "Member"),
    (Section::Clustering, "Clustering"),
    (Section::Security, "Security"),
    (Section::Auth, "Auth"),
    (Section::Profiling, "Profiling and Monitoring"),
    (Section::Logging, "Logging"),
    (Section::Tracing, "Distributed tracing"),
    (Section::Features, "Features"),
    (
        Section::Backup,
        "Backup (Quorate only; environment variables must use the QUORATE_ prefix)",
    ),
    (
        Section::Policies,
        "Automatic cluster management (Quorate only; environment variables must use the QUORATE_ \
         prefix)",
    ),
    (Section::Unsafe, "Unsafe feature"),
    (Section::Meta, "Meta"),
];

/// Returns the full help text.
pub(super) fn flags_text() -> String {
    let mut text = usage();
    for (section, title) in SECTIONS {
        text += &format!("\n{title}:\n");
        for flag in FLAGS.iter().filter(|flag| flag.section == section) {
            let default = if flag.name == "data-dir" {
                "${name}.etcd"
            } else {
                flag.default
            };
            let suffix = match flag.support {
                Support::NotYet => " Not supported yet.".to_owned(),
                Support::NoEffect(reason) => format!(" No effect: {reason}."),
                Support::Works | Support::Obsolete => String::new(),
            };
            let Flag { name, help, .. } = flag;
            text += &format!("  --{name} '{default}'\n    {help}{suffix}\n");
            if flag.kind == Kind::Gates {
                text.push_str(&gates_text());
            }
        }
    }
    text
}

fn gates_text() -> String {
    let mut text = String::new();
    for gate in &GATES {
        let stage = gate.stage.label();
        let suffix = if gate.support == Support::NotYet {
            ", not supported yet"
        } else {
            ""
        };
        let (name, default) = (gate.name, gate.default);
        text += &format!("    {name}=true|false ({stage} default={default}{suffix})\n");
    }
    text
}

/// Returns the output of `--version`. Tools parse its `etcd Version:` line.
pub fn version_text() -> String {
    let (os, architecture) = (std::env::consts::OS, std::env::consts::ARCH);
    format!(
        "quorate Version: {}\netcd Version: {ETCD_VERSION}\nGit SHA: {}\nOS/Arch: {os}/{architecture}\n",
        env!("CARGO_PKG_VERSION"),
        option_env!("QUORATE_GIT_SHA").unwrap_or("unknown"),
    )
}
