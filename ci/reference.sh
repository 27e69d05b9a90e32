#!/usr/bin/env bash
# Regenerates the pages and tables of docs/reference that come from the code.
set -euo pipefail
cd "$(dirname "$0")/.."

# Selecting packages would rebuild their dependencies with other features.
cargo test --quiet --no-run
UPDATE_EXPECT=1 cargo test-slow --quiet reference_page
