#!/usr/bin/env bash
# Measures the line coverage of core/ under simulation alone: SEEDS random seeds, one seed of each scenario, and the first
# seeds of the other suites. Lists the lines that did not run, and fails if the coverage is below FLOOR percent.
set -euo pipefail

# Cargo calls this script as its compiler wrapper. Instrumenting other crates would only slow the run down. The simulator
# is instrumented because it instantiates the core's generic functions.
if [ -n "${COVERAGE_WRAPPER:-}" ]; then
    case " $* " in
        *" --crate-name quorate_core "* | *" --crate-name quorate_sim "*) exec "$@" -Cinstrument-coverage ;;
        *) exec "$@" ;;
    esac
fi

cd "$(dirname "$0")/../.."
source ci/lib/tools.sh
seeds=${SEEDS:-200}
floor=${FLOOR:-94}
jobs=${JOBS:-$(nproc)}
out=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/coverage")
simulator=$out/debug/quorate-sim

llvm=$(llvm_tools)

COVERAGE_WRAPPER=1 RUSTC_WORKSPACE_WRAPPER=$PWD/ci/simulations/coverage.sh \
    cargo build --quiet --target-dir "$out" --package quorate-sim --bin quorate-sim

rm -rf "$out/profiles"
export LLVM_PROFILE_FILE=$out/profiles/%p.profraw
# Threads would race on the counters, from which llvm-cov derives others by subtraction. Each process therefore runs one.
{
    echo run scenarios/ --seeds 0..1
    for ((job = 0; job < jobs; job++)); do
        echo "run --seeds $((seeds * job / jobs))..$((seeds * (job + 1) / jobs))"
    done
    printf '%s\n' 'repair --seeds 0..50' 'backup --seeds 0..20' 'recover --seeds 0..20'
} | sed 's/$/ --no-shrink --jobs 1/' | xargs --max-lines=1 --max-procs="$jobs" "$simulator"

"$llvm/llvm-profdata" merge --sparse --output "$out/merged.profdata" "$out"/profiles/*.profraw
# Test support, injected bugs and the aliases for old names are not part of the server.
"$llvm/llvm-cov" export --format=lcov --instr-profile "$out/merged.profdata" "$simulator" \
    --ignore-filename-regex='/(sim|proto)/src/|^/rustc/|/core/src/(testing|bugs)/' >"$out/lcov.info"

echo
echo "Lines that did not run:"
awk -F '[:,]' -v floor="$floor" -v sort='sort --reverse --numeric-sort' '
    function end_range() {
        if (first) ranges = ranges " " first (last > first ? "-" last : "")
        first = 0
    }
    /^SF:/ { file = $2; sub(/.*\/core\/src\//, "core/src/", file); lines = missed = 0; ranges = "" }
    /^DA:/ && $3 != 0 { lines++; end_range() }
    /^DA:/ && $3 == 0 { lines++; missed++; last = $2; if (!first) first = $2 }
    /^end_of_record/ {
        end_range()
        if (missed) printf "%4d of %3d  %s:%s\n", missed, lines, file, ranges | sort
        all_lines += lines; all_missed += missed
    }
    END {
        close(sort)
        percent = 100 * (all_lines - all_missed) / all_lines
        printf "\n%s: simulation ran %d of %d lines of core (%.1f %%); the floor is %s %%\n",
            (percent < floor ? "FAILED" : "PASSED"), all_lines - all_missed, all_lines, percent, floor
        exit (percent < floor)
    }
' "$out/lcov.info"
