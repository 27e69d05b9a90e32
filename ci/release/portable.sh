#!/usr/bin/env bash
# Runs the server's tests on the fallbacks that macOS uses in place of Linux-only calls.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

# Cargo replaces the `quorate` binary, so later checks must rebuild it, as with_test_build does.
unit_tests=$(test_binary server/src/lib.rs --features quorate-server/portable --lib)
member_tests=$(test_binary server/tests/members/main.rs --features quorate-server/portable --test slow_members)
cd server
"$unit_tests" --quiet
# The suites that exercise files, locks and recovery.
"$member_tests" --quiet directories:: embedded:: format_compatibility:: one_member:: three_members::
