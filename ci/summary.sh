#!/usr/bin/env bash
# Says in Markdown what `quorate-sim run --json` came to: for each cause what broke, in three sentences, and the one
# command that shows it; then the other failures, and a table of what was run. Needs jq.
#
# Usage: ci/summary.sh RESULTS
set -euo pipefail
results=$1

echo "## Simulation"
jq -c 'select(.cause)' "$results" | while read -r cause; do
    echo
    jq -r '"### \(.cause), seeds \([.failures[].seed | tostring] | join(", "))\n"' <<<"$cause" | cut -c1-200
    report=$(dirname "$(jq -r .smallest <<<"$cause")")/report.txt
    if [ -f "$report" ]; then
        # Which property broke, where the run went wrong, and which faults that needs.
        head -n 3 "$report"
        echo
    fi
    jq -r '"```\n\(.repro)\n```"' <<<"$cause"
done
# Seeds whose cause is known need no more words.
jq -rs '[.[] | select(.cause) | .failures[] | [.scenario, .seed]] as $known | .[] |
    select(.verdict == "fail" and (.summary | not) and ([[.scenario, .seed]] | inside($known) | not)) |
    "\n### \(.scenario // "random"), seed \(.seed): \(.checker)\n\n```\n\(.message | gsub("```"; "` ` `"))\n\(.repro)\n```"' "$results" |
    head -c 100000
jq -r 'select(.summary) | (.scenario // "random") as $name | .unmet[] | "\n### \($name)\n\n\(.)"' "$results"
echo
echo "| Scenario | Seeds | Failed | Not met | Simulated | Faults | Facts |"
echo "|---|---:|---:|---:|---:|---:|---:|"
jq -r 'select(.summary) | [
    .scenario // "random", .seeds, (.failed | length), (.unmet | length),
    "\(.sim_seconds | floor) s", ([.faults[]] | add // 0), ([.facts[]] | add // 0)
] | "| " + (map(tostring) | join(" | ")) + " |"' "$results"
jq -r 'select(.verdict == "skipped") | "\n`\(.scenario)` was skipped: \(.message)"' "$results"
