#!/usr/bin/env bash
# Lints the simulator's HTML report, checks that its compiled JavaScript is current, and tests it in headless Chromium.
set -euo pipefail
cd "$(dirname "$0")/../.."

source ci/lib/browser.sh
# As for the tests before: another choice of features would build half of all crates anew.
cargo test --quiet --no-run
TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/debug
export TARGET_DIR

cd sim/src/report/page/web
npm ci --silent --no-audit --no-fund
npx biome check
npx tsc --project tsconfig.json
npx tsc --project tests/tsconfig.json
fresh=$(mktemp -d)
trap 'rm -rf "$fresh"' EXIT
npx esbuild src/main.ts --log-level=warning --bundle --format=iife --target=es2022 --charset=utf8 --outfile="$fresh/page.js"
diff "$fresh/page.js" page.js || {
    echo "page.js is out of date: run 'npm run build' in sim/src/report/page/web" >&2
    exit 1
}
timeout 300 node --test build/
