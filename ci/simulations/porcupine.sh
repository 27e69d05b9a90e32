#!/usr/bin/env bash
# Checks that Porcupine accepts a simulated history, and rejects it once a response is falsified. Needs Go.
# QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_go
require_binaries quorate-sim
sim=$bin/quorate-sim
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$sim" history 1 cas-chains >"$work/true.jsonl"
# The last read that found something has seen another value.
last=$(grep -n '"get".*"kvs":\[{' "$work/true.jsonl" | tail -n 1 | cut -d: -f1)
sed "$last"'s/"value":"/&not /' "$work/true.jsonl" >"$work/false.jsonl"
for history in true false; do
    "$sim" history "$work/$history.jsonl" --format porcupine -o "$work/$history.json"
done
cd sim/porcupine
test -z "$(gofmt -l .)"
go vet .
go build -o "$work/porcupine" .
"$work/porcupine" "$work/true.json"
if "$work/porcupine" "$work/false.json"; then
    echo "a falsified history is taken for a true one" >&2
    exit 1
fi
