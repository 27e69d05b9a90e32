# shellcheck shell=bash
# Selects and runs checks, and records and reports their results. ci/all.sh declares the checks.

declare -a check_names=()
declare -A tier_of=() group_of=() command_of=() allowed_skips=() is_background=()

# check TIER GROUP NAME COMMAND...
check() {
    check_names+=("$3")
    tier_of[$3]=$1 group_of[$3]=$2
    command_of[$3]=$(printf '%q ' "${@:4}")
}

# allow_skip MESSAGE REASON: a skip with exactly this message does not fail in CI.
allow_skip() {
    allowed_skips[$1]=$2
}

# background NAME...: these checks only compute, so they run at a low priority, concurrently with the rest of the gate.
background() {
    local name
    for name; do is_background[$name]=1; done
}

list_checks() {
    local name message format='%-19s %-5s %-13s %s\n'
    # shellcheck disable=SC2059 # The format is a constant.
    {
        printf "$format" CHECK TIER GROUP COMMAND
        for name in "${check_names[@]}"; do
            printf "$format" "$name" "${tier_of[$name]}" "${group_of[$name]}" "${command_of[$name]% }"
        done
    }
    printf '\nThe full tier includes the gate. If CI is set, a skip is a failure, except:\n'
    for message in "${!allowed_skips[@]}"; do
        echo "- $message (${allowed_skips[$message]})"
    done | sort
}

# Prints the checks that a name, a group or a tier selects.
select_checks() {
    local name
    for name in "${check_names[@]}"; do
        case $1 in
            "$name" | "${tier_of[$name]}" | "${group_of[$name]}" | full | all) echo "$name" ;;
        esac
    done
}

# Prints what a result holds for: the commit, followed by a hash of any uncommitted changes and of the variables, such
# as SEEDS, that make the scripts test something else. Outside Git, results hold only for this run.
subject() {
    local commit changes variables
    commit=$(git rev-parse --verify --quiet --short=12 HEAD 2>/dev/null) || { echo "run-$started_at-$$" && return; }
    variables=$(grep -rhoP '\$\{\K[A-Z0-9_]+(?=:[-+])' --include='*.sh' ci | paste -sd '|')
    changes=$(
        git diff --binary --no-ext-diff HEAD
        git ls-files -z --others --exclude-standard | xargs -0 --no-run-if-empty sha256sum -- 2>&1
        env | grep -E "^($variables|PROPTEST_.*|QUORATE_.*|CARGO_PROFILE_.*|MEMBER_SEEDS|UPDATE_EXPECT)=" |
            grep -Ev '^(CI|JOBS|GOFLAGS|CARGO_TARGET_DIR|GITHUB_.*)=' | LC_ALL=C sort || true
    )
    echo "$commit${changes:++$(sha256sum <<<"$changes" | cut -c1-8)}"
}

is_unchanged() { [ "$(subject)" = "${records##*/}" ]; }

# Runs a check, and records its result, wall time, CPU time and details in one line.
run_check() {
    local record=$records/$1 status message result=passed detail='' wall user system TIMEFORMAT='%0R %0U %0S'
    local scratch=$record.$$
    printf '\n== %s\n' "$1"
    rm -f "$record"
    : >"$scratch.skips"
    : >"$scratch.output"
    # `|| status=$?` would disable errexit inside the check, so only its last command could fail.
    set +e
    # Use `tail`, not `tee`: a process that outlives its check would keep a pipe open, and block the run.
    (
        echo "$BASHPID"
        # `report_skip` in ci/lib/tools.sh appends to this file.
        export SKIP_LOG=$scratch.skips
        exec </dev/null >>"$scratch.output" 2>"$scratch.time"
        # A trap delays the exit until an interrupted command has cleaned up.
        trap 'exit 130' INT TERM HUP
        time { (set -e && trap 'exit 130' INT TERM HUP && eval "${command_of[$1]}") 2>&1; }
    ) | {
        # Keep printing during that cleanup.
        trap '' INT TERM HUP
        read -r pid && tail --lines=+1 --follow --sleep-interval=0.1 --pid="$pid" "$scratch.output"
    }
    status=${PIPESTATUS[0]}
    set -e

    [ "$status" = 0 ] || result=FAILED detail="exit status $status"
    is_unchanged || result=FAILED detail+="${detail:+; }the sources changed during the run"
    while read -r message; do
        if [ "${CI:-false}" != false ] && [ -z "${allowed_skips[$message]:-}" ]; then
            result=FAILED message="cannot skip in CI: $message"
        fi
        [ "$result" = FAILED ] || result=skipped
        detail+=${detail:+; }$message
    done <"$scratch.skips"
    read -r wall user system < <(tail -1 "$scratch.time")
    rm "$scratch.skips" "$scratch.time"
    mv "$scratch.output" "$record.output"
    echo "$result $wall $((user + system)) $detail" >"$record"
    echo "== $1: $result in $wall s"
}

start_in_background() {
    logs+=("$records/$1.log")
    echo "== $1: running in the background, with its output in ${logs[-1]}"
    (
        # A background job would otherwise ignore Ctrl-C.
        trap 'exit 130' INT
        renice -n 10 -p "$BASHPID" >/dev/null || true
        run_check "$1"
    ) >"${logs[-1]}" 2>&1 &
}

finish_background() {
    wait
    cat /dev/null "${logs[@]}"
    logs=()
}

# Repeats the end of each failed check's output, which the later checks have pushed far up the log.
print_failures() {
    local name
    for name; do
        if grep -qs '^FAILED ' "$records/$name"; then
            printf '\n== %s failed. Its output is in %s, and ends with:\n' "$name" "$records/$name.output"
            tail --lines=40 "$records/$name.output"
        fi
    done
}

# Prints the recorded results of these checks. Fails if one has failed or has not run.
print_table() {
    local name result wall cpu detail total=0 rows=(CHECK RESULT TIME CPU '')
    local -A count=([passed]=0 [FAILED]=0 [skipped]=0 [pending]=0)
    for name; do
        result=pending wall=0 cpu=0 detail=
        [ ! -s "$records/$name" ] || read -r result wall cpu detail <"$records/$name"
        [ -z "${is_resumed[$name]:-}" ] || detail="in an earlier run"
        count[$result]=$((count[$result] + 1)) total=$((total + cpu))
        rows+=("$name" "$result" "$wall s" "$cpu s" "${detail:+  $detail}")
    done
    printf '\nResults for %s, after %s s:\n' "${records##*/}" "$SECONDS"
    printf '%-19s %-7s %7s %7s%s\n' "${rows[@]}" total '' '' "$total s" ''
    echo "${count[passed]} passed, ${count[FAILED]} failed, ${count[skipped]} skipped"
    [ "${count[pending]}" = 0 ] || echo "${count[pending]} pending; run the same command again to resume"
    [ $((count[FAILED] + count[pending])) = 0 ]
}

# Runs every given check, even after a failure, unless it has already passed and the caller's `is_named` lacks it.
run_checks() {
    local name records logs=() checks=("$@") started_at=$EPOCHSECONDS
    local -A is_resumed=()
    records=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/checks/$(rustc -V | cut -d" " -f2)/$(subject)")
    mkdir -p "$records"
    trap 'finish_background; print_failures "${checks[@]}"; print_table "${checks[@]}" || true; exit 130' INT TERM HUP
    for name; do
        if [ -z "${is_named[$name]:-}" ] && grep -qs '^passed ' "$records/$name"; then
            is_resumed[$name]=1
        elif ! is_unchanged; then
            printf '\nStopped, because the sources have changed:\n%s\n' "$(git status --short)"
            rm -f "$records/$name"
            break
        elif [ -n "${is_background[$name]:-}" ] && [ $# -gt 1 ]; then
            start_in_background "$name"
        else
            # The full tier replaces binaries and measures time.
            [ "${tier_of[$name]}" = gate ] || finish_background
            run_check "$name"
        fi
    done
    finish_background
    [ $# = 1 ] || print_failures "$@"
    print_table "$@"
}

# Exits with 1 if a check fails, and with 2 on a usage error.
main() {
    local selector matches selected=() usage="usage: $0 list | [gate | full | GROUP | CHECK]..."
    local -A is_named=()
    for selector in "${@:-full}"; do
        case $selector in
            list | --list) list_checks && exit ;;
            -h | --help) echo "$usage" && exit ;;
        esac
        matches=$(select_checks "$selector")
        if [ -z "$matches" ]; then
            printf 'no check, group or tier is named "%s"\n%s\n' "$selector" "$usage" >&2
            exit 2
        fi
        selected+=("$matches")
        is_named[$selector]=1
    done
    mapfile -t selected < <(printf '%s\n' "${selected[@]}" | awk '!seen[$0]++')
    run_checks "${selected[@]}"
}
