#!/usr/bin/env bash
# Runs the simulator in any CI system. Passes its arguments to `quorate-sim run` and exits with the same status.
# Results go to the directory OUT (default: simulation), which is added to if it exists:
#
#   results.jsonl    one line per seed, scenario and cause
#   summary.md       the five-line report of each cause; on GitHub also the job summary
#   NAME-SEED/       per cause: the minimized scenario, a regression test, report.txt, page.html, trace.txt, and
#                    origin.json with the commit, the seeds and the reproduce command
#
# SIM is the simulator binary (default: target/release/quorate-sim). Requires jq.
set -euo pipefail
sim=${SIM:-target/release/quorate-sim}
out=${OUT:-simulation}
mkdir -p "$out"
new=$(mktemp)
trap 'rm -f "$new"' EXIT

status=0
"$sim" run --json --out "$out" "$@" >"$new" || status=$?
cat "$new" >>"$out/results.jsonl"

commit=$(git rev-parse HEAD 2>/dev/null || echo unknown)
jq -c 'select(.cause)' "$new" | while read -r cause; do
    folder=$(dirname "$(jq -r .smallest <<<"$cause")")
    jq --arg commit "$commit" '{commit: $commit, failures, repro}' <<<"$cause" >"$folder/origin.json"
    # Rerun with the arguments of the reproduce command; xargs undoes their shell quoting.
    jq -r '.repro | sub("^.*? repro "; "repro ")' <<<"$cause" | xargs "$sim" >"$folder/trace.txt" || true
done

summary=$(dirname "$0")/lib/summary.sh
"$summary" "$out/results.jsonl" >"$out/summary.md"
if [ -n "${GITHUB_STEP_SUMMARY:-}" ]; then
    "$summary" "$new" >"$GITHUB_STEP_SUMMARY" # Each step has its own.
fi
exit "$status"
