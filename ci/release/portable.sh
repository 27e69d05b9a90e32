#!/usr/bin/env bash
# Runs the server's tests on the fallbacks that macOS uses in place of Linux-only calls.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Cargo replaces the `quorate` binary, so later checks must rebuild it, as with_test_build does.
run=(cargo test --quiet --package quorate-server --features portable)
"${run[@]}" --lib
# The suites that exercise files, locks and recovery.
"${run[@]}" --test slow_members -- directories:: embedded:: format_compatibility:: one_member:: three_members::
