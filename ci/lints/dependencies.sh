#!/usr/bin/env bash
# Checks the dependencies against deny.toml. Usage: ci/lints/dependencies.sh [licenses | advisories]...
# With DENY_ADVISORIES=must, an unreachable advisory database is a failure instead of a skip.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

licenses() {
    cargo-deny --all-features check bans licenses sources
}

advisories() {
    # Fetching separately distinguishes a network failure from a vulnerable dependency.
    if ! timeout 120 cargo-deny fetch db; then
        [ "${DENY_ADVISORIES:-try}" != must ] || exit 1
        report_skip "the advisory database is unreachable"
        return
    fi
    cargo-deny --all-features check advisories
}

# The prebuilt package saves minutes of compilation.
conda_tool cargo-deny cargo-deny || cargo_tool cargo-deny
run_parts "licenses advisories" "$@"
