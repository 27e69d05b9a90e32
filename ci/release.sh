#!/usr/bin/env bash
# Makes the files of a release: an archive with etcd's layout, a container image, two Debian packages, the Helm chart,
# lists of what the programs are built from, the profile that they are optimized by, and SHA256SUMS.
#   --output DIR     where to, instead of target/release-files
#   --profile FILE   takes that of an earlier release of this commit, to make the same files again: no two trainings are alike
#   --binaries DIR   takes the programs there as they are, instead of building them for most of an hour. The image then
#                    carries their libraries, and lists and profile are left out
# Needs Debian's tools for packages (dpkg); installs cargo-deb, cargo-auditable and cargo-cyclonedx where they are missing.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

output=
binaries=
profile=
while [ $# -gt 0 ]; do
    case $1 in
        --output) output=${2:?--output needs a folder} ;;
        --profile) profile=${2:?--profile needs a file} ;;
        --binaries) binaries=${2:?--binaries needs a folder} ;;
        *)
            echo "unknown argument: $1" >&2
            exit 2
            ;;
    esac
    shift 2
done

programs=(quorate quoratectl quorateutl quorate-sim quorate-sim-chaos quorate-sim-real)
version=$(cargo pkgid --package quorate-release | sed 's/.*[#@]//')
revision=$(git rev-parse HEAD 2>/dev/null || echo unknown)
# The time of everything that is packed, so that two runs make the same files.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

case $(uname -m) in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
    *)
        echo "no release is made for $(uname -m)" >&2
        exit 1
        ;;
esac

release() {
    if [ -n "$binaries" ] && [ -x "$binaries/quorate-release" ]; then
        "$binaries/quorate-release" "$@"
    else
        cargo run --quiet --package quorate-release -- "$@"
    fi
}

# The programs of a folder without what only debuggers read: names of functions stay, for profiles and panics.
strip_into() {
    mkdir -p "$2"
    for program in "${programs[@]}"; do
        strip --strip-debug -o "$2/$program" "$1/$program"
    done
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# It may lie among the files of the last run.
[ -z "$profile" ] || cp "$profile" "$work/quorate.profdata"
if [ -z "$output" ]; then
    output=${CARGO_TARGET_DIR:-target}/release-files
    rm -rf "$output"
fi
mkdir -p "$output"
output=$(realpath "$output")
if [ -n "$(ls -A "$output")" ]; then
    echo "$output is not empty" >&2
    exit 1
fi

# cargo-deb looks for programs in target/release.
stage=$work/target/release
if [ -n "$binaries" ]; then
    strip_into "$binaries" "$stage"
    static=$stage
else
    cargo_tool cargo-auditable
    cargo_tool cargo-cyclonedx
    export QUORATE_GIT_SHA=${revision:0:9}
    # It would be stripped.
    export CARGO_PROFILE_DIST_DEBUG=false
    host=$(host_target)
    build=(cargo auditable build --profile dist --locked --target "$host")
    [ -n "$profile" ] || ci/lib/profile.sh "$work/quorate.profdata" "${build[@]}"
    cp "$work/quorate.profdata" "$output/quorate-v$version-linux-$architecture.profdata"
    trained=$(flags_of_profile "$work/quorate.profdata")

    echo "== programs"
    build+=("${programs[@]/#/--bin=}")
    target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
    RUSTFLAGS="${RUSTFLAGS:-} $trained" "${build[@]}"
    strip_into "$target/$host/dist" "$stage"
    # An image has nothing but the programs, so there they hold the C library.
    RUSTFLAGS="-C target-feature=+crt-static $trained" "${build[@]}"
    static=$work/static
    strip_into "$target/$host/dist" "$static"

    echo "== lists of crates"
    trap 'rm -rf "$work"; find . -name release-crates.json -not -path "./target*" -delete' EXIT
    cargo cyclonedx --quiet --format json --target "$host" --override-filename release-crates
    for program in "${programs[@]}"; do
        case $program in
            quorate) folder=server ;;
            quoratectl) folder=cli/ctl ;;
            quorateutl) folder=cli/utl ;;
            quorate-sim) folder=sim ;;
            quorate-sim-chaos) folder=e2e/chaos ;;
            quorate-sim-real) folder=sim/real ;;
        esac
        mv "$folder/release-crates.json" "$output/$program.cdx.json"
        release crates "$stage/$program" "$output/$program.cdx.json"
    done
fi

echo "== archive"
name=quorate-v$version-linux-$architecture
mkdir "$work/$name"
cp "${programs[@]/#/$stage/}" README.md CHANGELOG.md SECURITY.md LICENSE "$work/$name"
# The manual, the pages that it links to, and the simulator's scenarios.
cp -r --parents docs scenarios {e2e/bench,server/backup,e2e/chaos}/README.md CONTRIBUTING.md core/tests/etcd-bugs.md \
    .github/workflows/simulation.yml "$work/$name"
ln -s quorate "$work/$name/etcd"
ln -s quoratectl "$work/$name/etcdctl"
ln -s quorateutl "$work/$name/etcdutl"
pack() {
    tar --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$SOURCE_DATE_EPOCH" "$@" | gzip --no-name
}
pack -C "$work" -c "$name" >"$output/$name.tar.gz"

echo "== chart"
pack --dereference -C tools/release -c chart --transform 's/^chart/quorate/' >"$output/quorate-chart-$version.tgz"

echo "== image"
etcd_version=$("$static/quorate" --version | sed -n 's/^etcd Version: //p')
release image --binaries "$static" --output "$output/quorate-v$version-image-$architecture.tar" \
    --version "$version" --etcd-version "$etcd_version" --revision "$revision" --created "$SOURCE_DATE_EPOCH"

echo "== Debian packages"
cargo_tool cargo-deb
for variant in "" --variant=etcd; do
    CARGO_TARGET_DIR=$work/target cargo deb --quiet --package quorate-release --no-build --no-strip \
        ${binaries:+--fast} ${variant:+"$variant"} --output "$output"
done

(cd "$output" && sha256sum -- * >"$work/SHA256SUMS" && mv "$work/SHA256SUMS" .)
ls -l "$output"
