#!/usr/bin/env bash
# Three members as real processes under load, killed with -9 and paused; the history must be linearizable.
# FAULTS sets how many faults, SEED which ones. QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

require_binaries quorate quorate-bench
"$bin/quorate-bench" kill --binary "$bin/quorate" --faults "${FAULTS:-15}" --seed "${SEED:-1}" -- --log-level warn
