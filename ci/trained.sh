#!/usr/bin/env bash
# Builds target/trained/quorate: the server with profile-guided optimization, as in a packaged release. It compiles the
# server twice.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

trained=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/trained")
mkdir -p "$trained"
host=$(host_target)
build=(cargo build --profile dist --locked --target "$host")
ci/lib/profile.sh "$trained/quorate.profdata" "${build[@]}"

echo "== the server"
flags=$(flags_of_profile "$trained/quorate.profdata")
RUSTFLAGS="${RUSTFLAGS:-} $flags" "${build[@]}" --bin quorate --target-dir "$trained"
cp "$trained/$host/dist/quorate" "$trained/quorate"
echo "$trained/quorate"
