#!/usr/bin/env bash
# Runs etcd's own test suites against Quorate's binaries.
#
#   ci/compatibility/etcd-suites.sh [e2e | common | robustness [TEST...]]
#
# The check fails if a test fails that docs/reference/compatibility.md does not list, if a listed
# test passes, or if too few tests pass. JOBS is the number of tests that run at once, LOGS names a
# directory that keeps their output, and QUORATE_BIN a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

MODULE=go.etcd.io/etcd/tests/v3
DIFFERENCES=docs/reference/compatibility.md

# A missing tool makes tests skip themselves, which must not look like a success.
declare -A MIN_PASSED=([e2e]=190 [common]=80 [robustness]=8)

# These tests never run. After an upgrade of the module, search it for more outside addresses.
declare -A EXCLUDED=(
    [TestEtcdPeerLocalAddr]="it uses an address outside its network namespace"
    [TestCtlV3MemberAddAsLearnerWithOneMemberDown]="it uses an address outside its network namespace"
    [TestEtcdExampleConfig]="it reads a file that the module lacks"
    [TestRobustnessExploratory]="all of its scenarios need gofail"
    [TestRobustnessRegression]="TestRegressions runs its scenarios that need no gofail"
)

suites=("${1:-e2e}")
[ $# -gt 0 ] || suites+=(common robustness)
named=("${@:2}")
if [ -z "${MIN_PASSED[${suites[0]}]:-}" ]; then
    echo "usage: $0 [e2e | common | robustness [TEST...]]" >&2
    exit 2
fi

require_network_namespaces
require_go
debian_tool ip iproute2
debian_tool curl curl
require_binaries quorate quoratectl quorateutl
tests=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/tools/etcd-suites")
work=$(mktemp -d)
trap 'jobs -p | xargs --no-run-if-empty kill 2>/dev/null || true; wait; rm -rf "$work"' EXIT
LOGS=$(realpath --canonicalize-missing "${LOGS:-$work/logs}")
mkdir -p "$LOGS" "$work/bin" "$work/results"
status=0

fail() {
    echo "FAILED: $1"
    status=1
}

# Prints the tests and subtests that a section of the manual names.
listed_under() {
    sed -n "/^### $1\$/,/^#/p" "$DIFFERENCES" | tr '`' '\n' | sed -n '/^Test[A-Z]/p'
}

# Builds a suite's test binary, and provides the fixtures that it expects in ../fixtures.
build() (
    cd ci/compatibility/etcd-suites
    local module flags=(-tags e2e) package=$MODULE/$1
    if [ "$(go list -m -f '{{.Version}}' "$MODULE")" != "v$REFERENCE_ETCD" ]; then
        echo "$PWD/go.mod must require $MODULE v$REFERENCE_ETCD" >&2
        exit 1
    fi
    go mod download "$MODULE"
    module=$(go list -m -f '{{.Dir}}' "$MODULE")
    ln -sfn "$module/fixtures" "$work/fixtures"
    if [ "$1" = robustness ]; then
        printf '{"Replace": {"main_test.go": "%s"}}' "$module/robustness/main_test.go" >"$work/overlay.json"
        flags+=(-overlay "$work/overlay.json")
        package=.
        test -z "$(gofmt -l .)"
        go_compile vet "${flags[@]}" .
    fi
    go_compile test "${flags[@]}" -vet=off -c -o "$tests/$1" "$package"
)

# outcome TEST LOG: prints passed, skipped, differs (as listed), stale (a listed test did not fail)
# or failed. The exit code is of no use: a test that stops a member without waiting for it trips the
# suite's final check for leaked goroutines when it runs alone, on etcd too.
outcome() {
    awk -v test="$1" -v list="${expected[*]}" '
        function is_within(name, parent) { return index(name "/", parent "/") == 1 }
        function is_explained(name, i) {
            for (i in listed) if (is_within(name, listed[i]) || is_within(listed[i], name)) return 1
            return 0
        }
        /^ *--- (PASS|FAIL|SKIP): / { result[$3] = $2; if ($3 != test) subtests[$2]++ }
        /Found leaked goroutined BEFORE test/ { leak_check_failed = 1 }
        END {
            split(list, listed)
            for (name in result) if (result[name] == "FAIL:" && !is_explained(name)) failed = 1
            for (i in listed) if (is_within(listed[i], test) && result[listed[i]] != "FAIL:") stale = 1
            # A timeout leaves no result.
            if (result[test] == "") failed = 1
            # A test skips itself if its initial leak check takes over 10 ms, as it can under load.
            if (result[test] == "SKIP:" && leak_check_failed) failed = 1

            if (failed) print "failed"
            else if (stale) print "stale"
            else if (result[test] == "FAIL:") print "differs"
            else if (result[test] == "SKIP:" || (subtests["SKIP:"] && !subtests["PASS:"])) print "skipped"
            else print "passed"
        }' "$2"
}

# run_test SUITE TEST: the tests use fixed ports, so each gets its own network namespace. The PID
# namespace ends the members that a failed test leaves behind.
run_test() {
    local directory log=$LOGS/$1-$2.log
    local isolate=(unshare --net --pid --mount-proc --kill-child)
    [ "$EUID" = 0 ] || isolate+=(--map-root-user)
    directory=$(mktemp -d "$work/XXX")
    # A background job ignores SIGINT, which some tests send.
    env --default-signal --ignore-environment --chdir="$directory" \
        PATH="$PATH" TMPDIR="$directory" RESULTS_DIR="$LOGS" \
        "${isolate[@]}" bash -c 'ip link set lo up && "$@"; exit' bash \
        "$tests/$1" -bin-dir "$work/bin" -test.v -test.timeout 10m -test.run "^$2\$" >"$log" 2>&1 &
    trap 'kill -KILL $!; exit 1' TERM
    wait $! || true
    rm -rf "$directory"
    outcome "$2" "$log" >"$work/results/$1-$2"
}

# Many tests wait for fixed times, which a busy machine can overrun. A second run could hide an
# invalid history, so a robustness test is repeated only if it was skipped or had too little
# traffic, and neither the validators (main_test.go) nor an assertion reported an error.
may_retry() {
    local log=$LOGS/$1-$2.log
    [ "$1" = robustness ] || return 0
    grep -qE '^--- SKIP|Requiring minimal' "$log" && ! grep -qE '^ *main_test.go:|Error Trace:' "$log"
}

run_suite() {
    local suite=$1 test result names=("${named[@]}") started=() jobs=${JOBS:-$((3 * $(nproc)))}
    local -A count=([passed]=0 [skipped]=0 [differs]=0 [stale]=0 [failed]=0)
    # These tests need a minimum throughput, and keep a CPU busy.
    [ "$suite" != robustness ] || jobs=1
    [ "${#names[@]}" -gt 0 ] || mapfile -t names < <("$tests/$suite" -test.list '^Test')

    for test in "${names[@]}"; do
        if [ -n "${EXCLUDED[$test]:-}" ]; then
            echo "not run: $test, because ${EXCLUDED[$test]}"
        elif [[ ${#named[@]} = 0 && " ${slow[*]} " = *" $test "* ]]; then
            echo "not run: $test, because it takes long to fail"
        else
            while [ "$(jobs -pr | wc -l)" -ge "$jobs" ]; do wait -n || true; done
            run_test "$suite" "$test" &
            started+=("$test")
        fi
    done
    wait
    count[skipped]=$((${#names[@]} - ${#started[@]}))

    for test in "${started[@]}"; do
        if [ "$(<"$work/results/$suite-$test")" = failed ] && may_retry "$suite" "$test"; then
            echo "second attempt, alone: $test"
            mv "$LOGS/$suite-$test.log" "$LOGS/$suite-$test.first.log"
            run_test "$suite" "$test" &
            wait $!
        fi
        result=$(<"$work/results/$suite-$test")
        count[$result]=$((count[$result] + 1))
        if [ "$result" = failed ]; then
            grep -E -A3 'Error( Trace)?:|^ *--- FAIL|^panic:|Unexpected|main_test.go:' "$LOGS/$suite-$test.log" |
                tail -n 40 | cut -c-300 || true
            fail "$test. To repeat it: LOGS=DIRECTORY $0 $suite $test"
        elif [ "$result" = stale ]; then
            fail "$test does not fail as listed. Update $DIFFERENCES."
        fi
    done

    echo "$suite: ${#names[@]} run, ${count[passed]} passed, ${count[skipped]} skipped," \
        "${count[differs]} expected to differ, $((count[failed] + count[stale])) unexpected"
    if [[ ${#named[@]} = 0 && ${count[passed]} -lt ${MIN_PASSED[$suite]} ]]; then
        fail "fewer than ${MIN_PASSED[$suite]} tests of $suite passed"
    fi
}

mapfile -t slow < <(listed_under "Expected differences that are skipped for time")
mapfile -t expected < <(listed_under "Expected differences")
expected+=("${slow[@]}")

last_release=$(ci/etcd.sh 3.6.17)
ln -s "$last_release" "$work/bin/etcd-last-release"
ln -s "$bin/quorate" "$work/bin/etcd"
ln -s "$bin/quoratectl" "$work/bin/etcdctl"
ln -s "$bin/quorateutl" "$work/bin/etcdutl"

for suite in "${suites[@]}"; do
    build "$suite"
    run_suite "$suite"
done

if [ $# = 0 ]; then
    known=$(for suite in "${suites[@]}"; do "$tests/$suite" -test.list '^Test'; done)
    for test in "${expected[@]%%/*}" "${!EXCLUDED[@]}"; do
        grep -qx "$test" <<<"$known" || fail "$test is listed, but no suite has it"
    done
fi
exit "$status"
