# shellcheck shell=bash
# Selects and runs checks, and reports their results. ci/all.sh declares the checks.

declare -a check_names=()
declare -A tier_of=() group_of=() command_of=() allowed_skips=()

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

list_checks() {
    local name message format='%-19s %-5s %-12s %s\n'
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

# Runs a check, and sets the caller's `result` and `detail`.
run_check() {
    local status message
    TIMEFORMAT="== $1: %0R s (CPU: %0U s user, %0S s system)"
    printf '\n== %s\n' "$1"
    : >"$SKIP_LOG"
    # `|| status=$?` would disable errexit inside the check, so only its last command could fail.
    set +e
    time (
        set -e
        eval "${command_of[$1]}"
    ) </dev/null
    status=$?
    set -e

    result=passed detail=
    [ "$status" = 0 ] || result=FAILED detail="exit status $status"
    while read -r message; do
        if [ "${CI:-false}" != false ] && [ -z "${allowed_skips[$message]:-}" ]; then
            result=FAILED message="cannot skip in CI: $message"
        fi
        [ "$result" = FAILED ] || result=skipped
        detail+=${detail:+; }$message
    done <"$SKIP_LOG"
}

# Runs every given check, even after a failure, and prints the table of results.
run_checks() {
    local name started result detail rows=(CHECK RESULT TIME '')
    local -A count=([passed]=0 [FAILED]=0 [skipped]=0)
    # `report_skip` in ci/lib/tools.sh appends to this file.
    SKIP_LOG=$(mktemp)
    export SKIP_LOG
    trap 'rm -f "$SKIP_LOG"' EXIT
    trap 'exit 130' INT
    for name; do
        started=$SECONDS
        run_check "$name"
        count[$result]=$((count[$result] + 1))
        rows+=("$name" "$result" "$((SECONDS - started)) s" "${detail:+  $detail}")
    done
    echo
    printf '%-19s %-7s %7s%s\n' "${rows[@]}" total '' "$SECONDS s" ''
    echo "${count[passed]} passed, ${count[FAILED]} failed, ${count[skipped]} skipped"
    [ "${count[FAILED]}" = 0 ]
}

# Exits with 1 if a check fails, and with 2 on a usage error.
main() {
    local selector matches selected=() usage="usage: $0 list | [gate | full | GROUP | CHECK]..."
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
    done
    mapfile -t selected < <(printf '%s\n' "${selected[@]}" | awk '!seen[$0]++')
    run_checks "${selected[@]}"
}
