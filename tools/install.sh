#!/usr/bin/env bash
# Builds the server, its tools and the simulator from this checkout, and installs them.
# `cargo install` would compile the shared crates again for each package.
set -euo pipefail

programs=(quorate quoratectl quorateutl quorate-sim quorate-sim-chaos quorate-sim-real)

usage() {
    echo "usage: $0 [DIRECTORY]"
    echo "Installs ${programs[*]} in DIRECTORY, or in Cargo's bin directory."
}

fail() {
    echo "error: $1" >&2
    exit 1
}

case $#:${1:-} in
    1:-h | 1:--help)
        usage
        exit
        ;;
    0: | 1:[!-]*) directory=${1:-${CARGO_INSTALL_ROOT:-${CARGO_HOME:-${HOME:?pass a directory}/.cargo}}/bin} ;;
    *)
        usage >&2
        exit 2
        ;;
esac

# The build takes minutes, so check everything else first.
command -v cargo >/dev/null || fail "cargo is not on the PATH; install Rust from https://rustup.rs"
{ mkdir -p "$directory" && [ -w "$directory" ]; } || fail "cannot write to $directory; pass another directory"
directory=$(realpath "$directory")
for program in "${programs[@]}"; do
    [ ! -d "$directory/$program" ] || fail "$directory/$program is a directory; pass another directory"
done

# Cargo reads .cargo/config.toml only inside the checkout.
cd "$(dirname "$(realpath "$0")")/.."
# Cargo's settings decide where the binaries are, so take their paths from its messages.
built=$(cargo build --release --locked --message-format=json-render-diagnostics "${programs[@]/#/--bin=}" |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')

# If the volume fills up, the installed programs must stay intact.
staged=$(mktemp -d "$directory/.quorate.XXXXXX")
trap 'rm -rf "$staged"' EXIT
while read -r program; do
    install -m 755 "$program" "$staged"
done <<<"$built"
mv -f "$staged"/* "$directory"

echo "Installed in $directory: ${programs[*]}"
found=$(command -v quorate || true)
[ "$found" -ef "$directory/quorate" ] || echo "To run them by name, put that directory first on the PATH."
