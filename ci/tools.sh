# shellcheck shell=bash
# For scripts that build other people's programs.

# Installs a tool of cargo's if it is missing. It runs for seconds, and optimizing it would take minutes.
cargo_tool() {
    command -v "$1" >/dev/null || CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --quiet --debug "$1"
}

# Go's cache serves only builds with the same flags, so all have these. They leave the machine code as it is.
export GOFLAGS="-trimpath -gcflags=all=-dwarf=false -ldflags=-w ${GOFLAGS:-}"

# Go for commands that only compile: its compiler is faster with more memory.
go_compile() {
    GOGC=400 go "$@"
}
