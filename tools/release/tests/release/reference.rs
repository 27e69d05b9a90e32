//! Generates the reference pages for commands and simulator properties. The commands come from the
//! binaries that `cargo test-slow` builds.

use std::collections::BTreeMap;
use std::process::Command;

use quorate_sim::engine::check::PROPERTIES;
use quorate_testkit::reference::Page;
use quorate_testkit::{Process, quorate};

#[test]
fn reference_page_of_properties_is_current() {
    let introduction = format!(
        "The simulator checks these {} properties. Each entry gives the ID that reports and \
         [scenario files](../../scenarios/README.md) use, the name of a violation, and what must \
         hold.",
        PROPERTIES.len()
    );
    let mut page = Page::new("Simulator properties", &introduction);
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for property in PROPERTIES {
        let group = property.id().split('.').next().unwrap();
        groups.entry(group).or_default().push(property);
    }
    for (group, properties) in groups {
        page.heading(2, group);
        for property in properties {
            let term = format!("`{}`: {}", property.id(), property.anomaly());
            page.entry(&term, property.description());
        }
    }
    page.assert_current("properties.md");
}

#[test]
fn reference_page_of_commands_is_current() {
    let mut page = Page::new(
        "Commands",
        "This page holds the help of [`quoratectl`](#quoratectl), [`quorateutl`](#quorateutl), the \
         [gateway](#quorate-gateway-start), the [gRPC proxy](#quorate-grpc-proxy-start) and \
         [`quorate-sim`](#quorate-sim). Global flags are listed once per binary. For a member's \
         flags, see the [configuration](configuration.md).",
    );
    add_command(&mut page, &["quoratectl"], 2);
    add_command(&mut page, &["quorateutl"], 2);
    add_command(&mut page, &["quorate", "gateway", "start"], 2);
    add_command(&mut page, &["quorate", "grpc-proxy", "start"], 2);
    add_command(&mut page, &["quorate-sim"], 2);
    page.assert_current("commands.md");
}

/// Adds the help of a command, and of all its subcommands.
fn add_command(page: &mut Page, words: &[&str], level: usize) {
    let mut command = Command::new(quorate().with_file_name(words[0]));
    command.env_clear().args(&words[1..]).arg("-h");
    let (status, help) = Process::spawn(&mut command).wait_exit();
    assert!(status.success(), "{words:?}: {help}");

    let (mut kept, mut subcommands, mut section) = (Vec::new(), Vec::new(), String::new());
    for line in help.lines().map(str::trim_end) {
        if line.starts_with(|first| first != ' ') {
            section = line.to_lowercase();
        } else if section.ends_with("commands:") && !line.starts_with("   ") {
            subcommands.extend(line.split_whitespace().next());
        }
        if level == 2 || section != "global flags:" {
            kept.push(line);
        }
    }
    page.heading(level, &words.join(" "));
    page.code(&kept.join("\n"));
    for name in subcommands.into_iter().filter(|name| *name != "help") {
        assert!(!words.contains(&name), "{words:?} lists itself");
        add_command(page, &[words, &[name]].concat(), level + 1);
    }
}
