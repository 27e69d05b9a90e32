# shellcheck shell=bash
# Shared by the scripts: released versions, skip reporting and tool installation.

# The commit of the previous release, 0.1.4. Upgrades are checked against it.
PREVIOUS_RELEASE=15ef5adc02c9f4726e5a9999c5e2380caf6d756e

# The version of etcd that Quorate implements.
REFERENCE_ETCD=3.7.5

# Reports why part of a check cannot run. ci/all.sh decides whether that is a failure.
report_skip() {
    echo "skipped: $1"
    echo "$1" >>"${SKIP_LOG:-/dev/null}"
}

# Reports why the rest of a check cannot run, and exits.
skip() {
    report_skip "$1"
    exit 0
}

# run_parts "FUNCTION..." [FUNCTION...]: calls the selected functions, or all if none is selected.
run_parts() {
    local part parts=("${@:2}")
    [ $# -gt 1 ] || read -ra parts <<<"$1"
    for part in "${parts[@]}"; do
        if [[ " $1 " != *" $part "* ]]; then
            echo "usage: $0 [${1// / | }]..." >&2
            exit 2
        fi
        "$part"
    done
}

# require_binaries NAME...: sets `bin` to QUORATE_BIN, or else to a release build of these binaries. Selecting
# packages instead would give each script other features, and so its own build of the dependencies.
require_binaries() {
    [ -n "${QUORATE_BIN:-}" ] || command cargo build --release --quiet "${@/#/--bin=}"
    # shellcheck disable=SC2034 # The caller reads it.
    bin=$(realpath "${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/release}")
}

# test_binary SOURCE CARGO_ARGUMENT...: builds tests, and prints the binary whose crate root is that file.
test_binary() {
    cargo test --quiet --no-run --message-format=json-render-diagnostics "${@:2}" |
        grep -F "\"$(pwd -P)/$1\"" | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p'
}

has_network_namespaces() {
    unshare --net --mount true 2>/dev/null || unshare --map-root-user --net --mount true
}

require_network_namespaces() {
    has_network_namespaces || skip "network namespaces are not permitted here"
}

# Whether a member may start with --memory-mlock.
can_lock_memory() {
    local capabilities cap_ipc_lock=14
    capabilities=0x$(sed -n 's/^CapEff:\s*//p' /proc/self/status)
    [ "$(ulimit -l)" = unlimited ] || ((capabilities & (1 << cap_ipc_lock)))
}

require_previous_release() {
    git cat-file -e "$PREVIOUS_RELEASE^{commit}" 2>/dev/null ||
        skip "this checkout lacks the released commit ${PREVIOUS_RELEASE:0:7}; fetch the full Git history"
}

# Debian's Go is too old to build etcd.
require_go() {
    conda_tool go go-nocgo || skip "cannot install Go; install Go or micromamba"
}

# Builds etcd and exports its path as ETCD, unless that is already set.
require_etcd() {
    [ -z "${ETCD:-}" ] || return 0
    require_go
    ETCD=$(ci/etcd.sh "$REFERENCE_ETCD")
    export ETCD
}

# debian_tool COMMAND PACKAGE: installs the Debian package if the command is missing.
debian_tool() {
    command -v "$1" >/dev/null || { apt-get update -qq && apt-get install -y -qq "$2" >/dev/null; }
}

# Installs packages from conda-forge under the target directory, and prints their bin directory.
conda_package() {
    local prefix
    prefix=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/tools/${1/=/-}")
    if [ ! -d "$prefix/bin" ]; then
        command -v micromamba >/dev/null || return 1
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$@" >&2 || return 1
    fi
    echo "$prefix/bin"
}

# conda_tool COMMAND PACKAGE: adds the conda-forge package to PATH if the command is missing.
conda_tool() {
    local directory
    command -v "$1" >/dev/null || { directory=$(conda_package "$2") && PATH=$PATH:$directory; }
}

# Prints the directory of the LLVM tools that can read the compiler's profiles, and installs them if they are missing.
llvm_tools() {
    local directory
    directory=$(rustc --print target-libdir)/../bin
    if [ ! -x "$directory/llvm-profdata" ]; then
        conda_package "llvm-tools=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')" && return
        rustup component add llvm-tools >&2 || return
    fi
    echo "$directory"
}

# Installs a tool of cargo's if it is missing. It runs for seconds, and optimizing it would take minutes.
cargo_tool() {
    command -v "$1" >/dev/null || CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --quiet --debug "$1"
}

# With it as --target, RUSTFLAGS stay away from build scripts and macros.
host_target() {
    rustc -vV | sed -n 's/^host: //p'
}

# A process that is killed leaves no profile of values.
NO_VALUE_PROFILES=-Cllvm-args=-disable-vp

# What has rustc optimize by this file of ci/lib/profile.sh. Cargo builds anew for other flags, not for another content of a file.
flags_of_profile() {
    local kept
    kept=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")/profiles/$(sha256sum <"$1" | cut -c1-16).profdata
    [ -f "$kept" ] || install -D --mode=644 "$1" "$kept"
    echo "-Cprofile-use=$kept $NO_VALUE_PROFILES"
}

# Go's cache serves only builds with the same flags, so all have these. They leave the machine code as it is.
export GOFLAGS="-trimpath -gcflags=all=-dwarf=false -ldflags=-w ${GOFLAGS:-}"

# Go for commands that only compile: its compiler is faster with more memory.
go_compile() {
    GOGC=400 go "$@"
}
