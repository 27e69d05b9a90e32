#!/usr/bin/env bash
# Summarizes the output of `quorate-sim run --json` in Markdown: the five-line report of each cause, the required cases
# that were never tested, and a table of what ran. Requires jq.
#
# Usage: ci/lib/summary.sh RESULTS
set -euo pipefail
results=$1

echo "## Simulation"
jq -rs '
    def name: (if .scenario then "\(.scenario) seed " else "" end) + "\(.seed)";
    def report($seeds):
        "\n```\n\(.headline // "\(.message // .cause)\n\(.repro)" | gsub("```"; "` ` `"))\n```\n\nFailing seeds: "
        + ($seeds[:20] | map(name) | join(", "))
        + (if ($seeds | length) > 20 then " and \(($seeds | length) - 20) more" else "" end);

    map(select(.cause)) as $causes
    | ([$causes[].failures[] | {key: name, value: true}] | from_entries) as $analyzed
    | ($causes[] | report(.failures)),
      # Failures that were not analyzed get one report per property.
      (map(select(.verdict == "fail" and (.summary | not) and ($analyzed[name] | not)))
       | group_by(.checker)[] | . as $seeds | (map(select(.headline)) + .)[0] | report($seeds))
' "$results"
jq -r 'select(.summary) | (.scenario // "random") as $name | .unmet[] | "\nNot covered in `\($name)`: \(.)"' "$results"
echo
echo "<details><summary>Results per scenario</summary>"
echo
echo "| Scenario | Seeds | Failed | Not covered | Simulated time | Faults injected | Checks |"
echo "|---|---:|---:|---:|---:|---:|---:|"
jq -r 'select(.summary) | [
    .scenario // "random", .seeds, (.failed | length), (.unmet | length),
    "\(.sim_seconds | floor) s", ([.faults[]] | add // 0), ([.facts[]] | add // 0)
] | "| " + (map(tostring) | join(" | ")) + " |"' "$results"
jq -r 'select(.verdict == "skipped") | "\n`\(.scenario)` was skipped: \(.message)"' "$results"
echo
echo "</details>"
jq -rs 'map(select(.summary)) | "\n\(map(.failed | length) | add // 0) of \(map(.seeds) | add // 0) seeds failed."' "$results"
