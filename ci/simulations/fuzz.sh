#!/usr/bin/env bash
# Runs each fuzz target for FUZZ_SECONDS (60), starting from its saved seeds. A crashing input stays in the crate's
# fuzz/artifacts directory. Usage: ci/simulations/fuzz.sh [core | net]...
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

cargo_tool cargo-fuzz
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")/fuzz

fuzz() (
    cd "$1"
    # In the loop's header, a failure would pass as an empty list.
    names=$(cargo fuzz list)
    for name in $names; do
        echo "== $name"
        mkdir -p "fuzz/corpus/$name"
        # A sanitizer would need a nightly compiler, and the parsers have no unsafe code.
        cargo fuzz run --sanitizer none --codegen-units 16 --target-dir "$target" "$name" \
            "fuzz/corpus/$name" "fuzz/seeds/$name" -- -max_total_time="${FUZZ_SECONDS:-60}" -verbosity=0 \
            -print_funcs=0 -print_final_stats=1
    done
)

core() { fuzz core; }
net() { fuzz net; }

run_parts "core net" "$@"
