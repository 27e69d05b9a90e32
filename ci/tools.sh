# shellcheck shell=bash
# For scripts that build programs.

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

# What has rustc optimize by this file of ci/profile.sh. Cargo builds anew for other flags, not for another content of a file.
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
