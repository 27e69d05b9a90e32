#!/usr/bin/env bash
# Runs the `console` blocks of the README and the tutorials, and compares their output with what the page shows.
#
# A line that starts with `$ ` is a command; it continues after a trailing backslash and through a here-document. The
# lines after it are its output, in which `...` matches any text. Each page runs in one shell, in an empty directory and
# in its own network namespace, because the pages use etcd's default ports. Any other code block whose first line is a
# comment with a file name is saved to that file. The chaos tutorial installs packages, so it keeps the network.
#
# Usage: ci/release/docs.sh [PAGE...]. QUORATE_BIN names a directory of built binaries, and SIM a simulator with injected bugs.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD
online_page=docs/simulation/chaos.md

# Replaces Cargo on the pages: runs the binary that the command would build.
cargo() {
    local binary=quorate
    case $1 in
        sim | sim-bugs)
            # Cargo sets this variable, and the simulator then prints commands that use Cargo.
            grep --quiet "^$1 = " "$root/.cargo/config.toml" && CARGO_PKG_NAME=quorate-sim "$SIM" "${@:2}"
            return
            ;;
        run) shift ;;
        *) echo "ci/release/docs.sh cannot run: cargo $*" && return 2 ;;
    esac
    while [ $# -gt 0 ]; do
        case $1 in
            --release | --quiet | -q) ;;
            --bin) binary=$2 && shift ;;
            --) shift && break ;;
            *) echo "ci/release/docs.sh does not know the option $1" && return 2 ;;
        esac
        shift
    done
    "$QUORATE_BIN/$binary" "$@"
}

# Runs `$command`, and fails unless it prints `$expected`. A command that shows no output must also succeed.
check_command() {
    [ -n "$command" ] || return 0
    local status=0 output=$work/output.$((++checked)) actual pattern
    eval "$command" >"$output" 2>&1 </dev/null || status=$?
    # Timing decides when the shell reports a killed background job, and whether the simulator reports progress.
    actual=$(sed -E -e '/^ci\/release\/docs.sh: line [0-9]+: +[0-9]+ Killed/d' \
        -e '/^([0-9,]+ of [0-9,]+ seeds done,|minimizing: the simplest run so far) /d' "$output")
    expected=$(printf '%s' "$expected")
    pattern=$(sed -E 's/[][*?\\()|+@!]/\\&/g; s/\.\.\./*/g' <<<"$expected")
    # A line of only `...` also matches no line at all.
    pattern=$'\n'$pattern$'\n' && pattern=${pattern//$'\n*\n'/$'\n*'} && actual=$'\n'$actual$'\n'
    # shellcheck disable=SC2053 # The right side is a pattern.
    if [[ $command != *\& && ($actual != $pattern || ($status != 0 && -z $expected)) ]]; then
        printf '%s: $ %s\n--- the page shows\n%s\n--- it printed (exit status %s)\n%s\n' \
            "$page" "$command" "$expected" "$status" "$actual" >&2
        exit 1
    fi
    command='' expected=''
}

check_page() {
    local page=$1 line state=prose command='' expected='' terminator='' file='' checked=0
    shopt -s expand_aliases
    while IFS= read -r -u 3 line; do
        if [ "$state" = prose ]; then
            [ "$line" != '```console' ] || state=block
            [[ ! $line =~ ^'```'(go|java|python|toml|xml)$ ]] || state=code
        elif [ "$state" = code ]; then
            [[ -n $file || ! $line =~ ^(#|//|'<!--')\ ([A-Za-z/]+\.[a-z]+)(\ --\>)?$ ]] || file=${BASH_REMATCH[2]}
            if [ "$line" = '```' ]; then
                state=prose file=''
            elif [ -n "$file" ]; then
                printf '%s\n' "$line" >>"$file"
            fi
        elif [ -n "$terminator" ] || [[ $command == *\\ ]]; then
            command+=$'\n'$line
            [ "$line" != "$terminator" ] || terminator=''
        elif [ "$line" = '```' ]; then
            check_command
            state=prose
        elif [[ $line == '$ '* ]]; then
            check_command
            command=${line#'$ '}
            [[ ! $command =~ \<\<\'([A-Z]+)\' ]] || terminator=${BASH_REMATCH[1]}
        else
            expected+=$line$'\n'
        fi
    done 3<"$root/$page"
    [ "$checked" -gt 0 ] || { echo "$page has no commands" >&2 && exit 1; }
    echo "$page: $checked commands print what the page shows"
}

if [ "${1:-}" = --inside ]; then
    work=$2
    [ "$3" = "$online_page" ] || ip link set lo up
    mkdir -p "$work/checkout/target"
    cd "$work/checkout"
    cp -r "$root/scenarios" .
    ln -s "$QUORATE_BIN" target/debug
    [ "$3" != "$online_page" ] || PATH=$QUORATE_BIN:$PATH
    # The README starts its member in another terminal.
    [ "$3" != README.md ] || cargo run 2>"$work/member.log" &
    check_page "$3"
    exit
fi

source ci/lib/tools.sh
require_binaries quorate quoratectl
[ -n "${SIM:-}" ] || command cargo build --release --quiet --package quorate-sim --features museum
QUORATE_BIN=$bin
SIM=$(realpath "${SIM:-target/release/quorate-sim}")
export QUORATE_BIN SIM

# The PID namespace stops every member that a page has started.
private=(unshare --pid --fork --kill-child --mount-proc)
[ "$EUID" = 0 ] || private+=(--map-root-user)
"${private[@]}" --net true || skip "the pages need network namespaces, which are not permitted here"
debian_tool ip iproute2

[ $# -gt 0 ] || set -- README.md docs/getting-started.md docs/simulation/tutorial.md
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
for page in "$@"; do
    network=(--net)
    [ "$page" != "$online_page" ] || network=()
    timeout --signal=KILL 300 "${private[@]}" "${network[@]}" ci/release/docs.sh --inside "$(mktemp -d -p "$work")" "$page"
done
