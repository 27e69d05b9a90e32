#!/usr/bin/env bash
# Checks that what the user docs of release 0.1.4 (commit 15ef5adc) show still works: Rust programs, commands, scenario
# files, flags, metrics and the simulator's properties. The directory `documented` holds a frozen copy of them.
#
# Usage: ci/compatibility/documented.sh [PART...]. QUORATE_BIN names a directory of built binaries. The part
# `injected_bugs` runs only if it is named, because it needs another build of the simulator, which SIM names.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

frozen=$PWD/ci/compatibility/documented
# Change the frozen copy only to add a release, or for a deliberate break whose upgrade step is in the changelog.
frozen_digest=097807c30e5a5988

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
    echo "$1" >&2
    exit 1
}

# Catches a repository-wide rename that also rewrote the frozen copy.
require_frozen() {
    local digest
    digest=$(cd "$frozen" && find . -type f | LC_ALL=C sort | xargs sha256sum | sha256sum | cut -c1-16)
    [ "$digest" = "$frozen_digest" ] || fail "$frozen has changed (digest $digest); restore it from Git"
}

# Compiles the programs outside the workspace, against the libraries of the test build. In a workspace of its own,
# Cargo would compile every Quorate crate again.
programs() {
    local artifacts crate library options=(--edition 2024)
    artifacts=$(cargo test --quiet --no-run --message-format=json-render-diagnostics \
        --example lock_without_fencing --example time_to_ready)
    for crate in quorate_client quorate_proto quorate_server quorate_sim tempfile tokio tracing; do
        library=$(grep --only-matching "[^\"]*/lib$crate-[0-9a-f]*\.rlib" <<<"$artifacts" | sort | tail -1)
        options+=(--extern "$crate=$library")
    done
    options+=(-L "dependency=${library%/*}" --cap-lints allow)

    rustc "${options[@]}" --crate-type lib --crate-name quorate_scheduler --out-dir "$work" "$frozen/rust/scheduler.rs"
    rustc "${options[@]}" --test --extern quorate_scheduler="$work/libquorate_scheduler.rlib" \
        -o "$work/programs" "$frozen/rust/main.rs"
    # The two tests that expect a failure spend most of a minute shrinking it, and `cargo test` runs today's copies.
    (cd "$work" && ./programs --quiet --skip assigns_a_job_twice --skip loses_an_update)
    rustdoc "${options[@]}" --test --test-args --quiet "$frozen/rust/examples.md"
}

# What `cargo add`, `cargo install` and the other commands for a checkout refer to.
checkout() {
    local selection alias path
    for selection in quorate-client/{tls,tls-no-provider,network} quorate-sim/{client,museum}; do
        cargo tree --quiet --depth 0 --package "${selection%/*}" --features "${selection#*/}" >/dev/null
    done
    cargo tree --quiet --depth 0 --package=quorate-{server,ctl,utl,sim-chaos} >/dev/null
    cargo tree --quiet --depth 0 --locked --manifest-path tools/install/Cargo.toml --package quorate >/dev/null
    for alias in sim sim-bugs sim-server sim-threads model; do
        grep --quiet "^$alias = " .cargo/config.toml || fail "\`cargo $alias\` is documented, but no longer exists"
    done
    while read -r path; do
        [ -e "$path" ] || fail "$path is documented, but no longer exists"
    done <"$frozen/paths.txt"
}

commands() {
    require_binaries quorate quoratectl quorateutl quorate-sim quorate-sim-chaos quorate-bench
    QUORATE_BIN=$bin SIM=$bin/quorate-sim \
        ci/release/docs.sh "${frozen#"$PWD"/}"/commands/{getting-started,simulator,parsed}.md
}

injected_bugs() {
    ci/release/docs.sh "${frozen#"$PWD"/}/commands/injected-bugs.md"
}

# Each line of flags.txt has a command and its flags, which its help must still list.
flags() {
    require_binaries quorate quoratectl quorateutl quorate-sim quorate-sim-chaos
    local command flags flag help
    while IFS=: read -r command flags; do
        # shellcheck disable=SC2086 # A command has several words.
        help=$("$bin"/$command --help </dev/null) || fail "\`$command\` is documented, but its help fails"
        # For an unknown subcommand, a binary can print the help of its parent. quoratectl delegates to quorateutl.
        grep --quiet --extended-regexp "^Usage: [a-z-]+${command#"${command%% *}"}( |$)" <<<"$help" ||
            fail "\`$command\` is documented, but no longer exists"
        for flag in $flags; do
            grep --quiet --extended-regexp -- "^ {1,6}(-., )?$flag([^a-z0-9-]|$)" <<<"$help" ||
                fail "\`$command $flag\` is documented, but no longer exists"
        done
    done <"$frozen/flags.txt"
}

# Each line of reference.txt has a generated page and names that it must still list: a member's flags and configuration
# keys, metrics and properties. The slow tests compare those pages with the code.
reference() {
    local page names name text
    while IFS=: read -r page names; do
        text=$(tr --squeeze-repeats '\n ' ' ' <"docs/reference/$page")
        for name in $names; do
            [[ $text == *" - \`$name\`"* || $text == *", key \`$name\`"* ]] ||
                fail "$name is documented, but docs/reference/$page no longer lists it"
        done
    done <"$frozen/reference.txt"
}

require_frozen
[ $# -gt 0 ] || set -- checkout reference flags programs commands
run_parts "checkout reference flags programs commands injected_bugs" "$@"
