#!/usr/bin/env bash
# Lints the web console, checks that its compiled JavaScript is current, and tests it in headless Chromium.
# If ETCD names etcd's binary, the console is also tested against etcd.
set -euo pipefail
cd "$(dirname "$0")/../.."

source ci/lib/browser.sh
# The test of a hung disk delays fsync with strace.
command -v strace >/dev/null || { apt-get update -qq && apt-get install -y -qq strace >/dev/null; }
# As for the tests before: another choice of features would build half of all crates anew.
cargo test-slow --quiet --no-run
TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/debug
export TARGET_DIR

cd cli/ctl/src/console/page
npm ci --silent --no-audit --no-fund
npx biome check
npx tsc --project tests/tsconfig.json
fresh=$(mktemp -d)
trap 'rm -rf "$fresh"' EXIT
npx tsc --project tsconfig.json --outDir "$fresh"
diff --recursive "$fresh" js || {
    echo "the scripts in js are not those of src: run 'npm run build' in cli/ctl/src/console/page" >&2
    exit 1
}
timeout 900 node --test build/tests/
