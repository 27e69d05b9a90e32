#!/usr/bin/env bash
# Tests ci/lib/runner.sh with fake checks, and tests that ci/all.sh leaves out no script.
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ "${1:-}" = --fake ]; then
    source ci/lib/tools.sh
    source ci/lib/runner.sh
    cd "$SANDBOX"
    check gate good passes true
    check gate bad fails-midway eval 'false; true'
    check gate good excused skip "no database"
    check full bad skips bash -c 'source ci/lib/tools.sh; skip "no helm"; false'
    check full bad skips-two eval 'report_skip "no ext4"; report_skip "no database"'
    check full bad skips-and-fails eval 'report_skip "no database"; exit 3'
    if [ -n "${STEPS:-}" ]; then
        check_names=()
        for step in a b c; do check gate steps $step source "$STEPS/$step"; done
        background a
    fi
    allow_skip "no database" "it is remote"
    main "${@:2}"
    exit
fi

unset SKIP_LOG
fakes=$(mktemp -d)
trap 'rm -rf "$fakes"' EXIT
export CARGO_TARGET_DIR=$fakes/target SANDBOX=$fakes/repository
mkdir -p "$SANDBOX/ci"
cp -r ci/kill.sh ci/lib "$SANDBOX/ci"

fail() {
    printf 'FAILED: %s\n' "$1" >&2
    exit 1
}

# expect STATUS PATTERN COMMAND...: the pattern must match the end of the output, in which a space
# stands for any whitespace.
expect() {
    local output status=0
    output=$("${@:3}" 2>&1) || status=$?
    [[ $status == "$1" && $(tr -s ' \n' ' ' <<<"$output") =~ $2\ $ ]] ||
        fail "${*:3}: expected status $1 and \"$2\", but got status $status and:"$'\n'"$output"
}

in_ci() { CI=true ci/lints/runner.sh --fake "$@"; }
locally() { CI='' ci/lints/runner.sh --fake "$@"; }

# Selection by name, group and tier.
expect 0 '1 passed, 0 failed, 0 skipped' in_ci passes
expect 0 '1 passed, 0 failed, 1 skipped' in_ci good passes
expect 1 '1 passed, 4 failed, 1 skipped' in_ci full
expect 1 '1 passed, 2 failed, 3 skipped' locally
expect 2 '^no check, group or tier is named "typo".*' in_ci passes typo
expect 0 'passes gate good true .* no database \(it is remote\)' in_ci list

# A failure neither stops the run nor affects later checks.
expect 1 'fails-midway FAILED .* excused skipped .* 1 passed, 1 failed, 1 skipped' in_ci gate
expect 1 '1 passed, 1 failed, 0 skipped' in_ci skips passes

# An allowed skip hides neither another skip nor a failure.
expect 0 'no helm .* 0 passed, 0 failed, 1 skipped' locally skips
expect 1 'cannot skip in CI: no helm .*' in_ci skips
expect 1 'cannot skip in CI: no ext4; no database .*' in_ci skips-two
expect 1 'exit status 3; no database .*' in_ci skips-and-fails

# steps A B C [SELECTOR...]: runs three checks with these commands. The first runs in the background.
steps() {
    echo "$1" >"$fakes/a" && echo "$2" >"$fakes/b" && echo "$3" >"$fakes/c"
    STEPS=$fakes timeout 300 setsid --wait env --default-signal=INT ci/lints/runner.sh --fake "${@:4}"
}
commit() {
    git -C "$SANDBOX" add --all
    git -C "$SANDBOX" -c user.name=test -c user.email=test -c commit.gpgsign=false commit --quiet --allow-empty -m test
}
none_resumed() { expect 1 '0 passed, 3 failed, 0 skipped' steps false false false; }

# A background check runs concurrently, and its output and failure count. Outside Git, nothing is resumed.
mkfifo "$fakes/pipe"
expect 1 'greeting .* a FAILED .* 2 passed, 1 failed, 0 skipped' \
    steps "cat $fakes/pipe; false; true" "echo greeting >$fakes/pipe" true
none_resumed

# The output of a failed check is repeated before the table.
expect 1 '== b failed. [^=]* ends with: the cause Results for .*' \
    steps 'echo fine' 'echo the cause >&2; false' 'echo later'

# An interrupt hides neither a check's cleanup nor an earlier failure.
cat >"$fakes/interrupted" <<'END'
trap 'sleep 0.3; echo cleaned up' EXIT
echo started
until grep -q '^started' "$STEPS/printed"; do sleep 0.05; done
kill "-$1" 0
END
recorded_steps() { steps "$@" | tee "$fakes/printed"; }
for signal in INT TERM; do
    expect 130 'cleaned up .* == b failed. [^=]* ends with: the cause Results for .*' \
        recorded_steps true 'echo the cause; false' "bash $fakes/interrupted $signal"
done

# A process that outlives its check does not block the run.
expect 0 '3 passed, 0 failed, 0 skipped' steps true "cat $fakes/pipe &" "echo >$fakes/pipe"

# A concurrent run of the same check does not erase a skip.
git init --quiet "$SANDBOX" && commit
CI=true expect 1 'cannot skip in CI: no helm .*' steps true \
    "report_skip 'no helm'; echo true >$fakes/b; env -u SKIP_LOG $PWD/ci/lints/runner.sh --fake b" true b

# An interrupt stops the background check, and the next run repeats only what has not passed.
expect 130 'a pending .* b passed .* c pending .* to resume' \
    steps "flock $fakes/lock sh -c 'echo >$fakes/pipe; sleep 600'" "cat $fakes/pipe" 'kill -INT 0'
flock --wait 300 "$fakes/lock" true || fail "a background check outlived the runner"
expect 1 'b passed [0-9 s]+ in an earlier run c FAILED .*' steps true false false
expect 0 '3 passed, 0 failed, 0 skipped' steps false false true
expect 1 '2 passed, 1 failed, 0 skipped' steps false false false gate b

# A pass holds for one commit, working tree and workload.
FAULTS=1 none_resumed
PROPTEST_CASES=7 none_resumed
for file in ci/kill.sh untracked untracked; do
    echo >>"$SANDBOX/$file"
    none_resumed
    expect 0 '3 passed, 0 failed, 0 skipped' steps true true true
done
commit
none_resumed
expect 1 'b FAILED .* the sources changed during the run c pending .*' steps true 'touch edited' true b c

# Only an unreachable database excuses the advisories. This fake cargo-deny fails one subcommand.
cat >"$fakes/cargo-deny" <<'END'
#!/usr/bin/env bash
[[ " $* " != *" $FAILING "* ]]
END
chmod +x "$fakes/cargo-deny"
advisories() { CI=true PATH=$fakes:$PATH FAILING=$1 DENY_ADVISORIES=$2 ci/all.sh advisories; }
expect 0 '1 passed, 0 failed, 0 skipped' advisories nothing try
expect 1 '0 passed, 1 failed, 0 skipped' advisories check try
expect 0 '0 passed, 0 failed, 1 skipped' advisories fetch try
expect 1 '0 passed, 1 failed, 0 skipped' advisories fetch must

for script in ci/*.sh ci/*/*.sh; do
    case $script in
        # These scripts are libraries, or they build or report something.
        ci/lib/* | ci/all.sh | ci/etcd.sh | ci/simulation.sh | ci/trained.sh) ;;
        *) grep -q "^[^#]*$script" ci/all.sh || fail "no check in ci/all.sh runs $script" ;;
    esac
done
awk '$1 == "check" { print $3 }' ci/all.sh | sort -u | while read -r group; do
    grep -q "\"$group\"" .github/workflows/ci.yml || fail "no hosted job runs the group $group"
done
echo "the runner's tests passed"
