#!/usr/bin/env bash
# Tries what ci/release.sh has made, each in a copy of this machine's system that is gone afterwards: installed, started,
# used, replaced by the next version with its data, removed. Debian's own etcd-server is replaced as well.
# The argument is the folder with the release. ETCDCTL names an etcdctl to use instead of the release's own, and SYSTEM the
# root of another system to copy, such as a bare one made by debootstrap.
# Needs Debian and root. If the copy can boot, systemd runs the services; otherwise they are started as their units say.
set -euo pipefail

# ---- Outside: a copy of the system, without a network but for its own loopback.

if [ "${1:-}" != --inside ]; then
    cd "$(dirname "$0")/../.."
    source ci/lib/tools.sh
    folder=$(realpath "${1:?the folder with the files of a release}")
    if [ "$(id -u)" != 0 ] || ! command -v dpkg >/dev/null; then
        skip "installing the packages needs root on Debian"
    fi
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    mkdir "$work/release" "$work/tools"
    cp "$0" "$work/release/packages.sh"
    cp "$folder"/*.{deb,tar,tar.gz} "$work/release"
    [ -z "${ETCDCTL:-}" ] || cp "$ETCDCTL" "$work/release/etcdctl"
    download() {
        (cd "$1" && apt-get download -qq -o APT::Sandbox::User=root "$2")
    }
    download "$work/release" etcd-server || { apt-get update -qq && download "$work/release" etcd-server; }
    # What boots the copy belongs to one version of systemd. It is not installed here, only unpacked.
    if version=$(dpkg-query --show --showformat='${Version}' systemd 2>/dev/null) &&
        download "$work/tools" "systemd-container=$version"; then
        dpkg-deb --extract "$work"/tools/*.deb "$work/tools"
    fi
    # shellcheck disable=SC2016 # expanded by the inner shell
    unshare --mount --mount-proc --net --pid --fork --kill-child bash -euc '
        mount -t tmpfs tmpfs /mnt
        copy() {
            rm -rf /mnt/changed /mnt/work
            mkdir -p /mnt/changed /mnt/work /mnt/root
            mount -t overlay -o lowerdir="$1",upperdir=/mnt/changed,workdir=/mnt/work overlay /mnt/root
        }
        result=$2/release/result
        if [ -x "$2/tools/usr/bin/systemd-nspawn" ] && [ -x "$1/lib/systemd/systemd" ]; then
            copy "$1"
            rm -f /mnt/root/etc/machine-id
            touch "$2/release/log"
            tail --follow "$2/release/log" &
            "$2/tools/usr/bin/systemd-nspawn" --directory=/mnt/root --bind="$2/release:/release" --private-network \
                --keep-unit --register=no --boot "systemd.run=\"/release/packages.sh --inside\"" \
                systemd.mask=systemd-networkd-wait-online.service >"$2/boot" 2>&1 || true
            sleep 1
            if [ -e "$result" ]; then exit "$(cat "$result")"; fi
            echo "the copy does not boot: $(tail -n 1 "$2/boot")"
            umount /mnt/root
        fi
        copy "$1"
        mount -t tmpfs tmpfs /mnt/root/tmp
        mount -t proc proc /mnt/root/proc
        mount --bind /dev /mnt/root/dev
        ip link set lo up
        mkdir /mnt/root/release
        mount --bind "$2/release" /mnt/root/release
        cd /mnt/root && chroot . /release/packages.sh --inside
    ' bash "${SYSTEM:-/}" "$work"
    [ -e "$work/release/result" ] || skip "systemd cannot boot here, so the units' sandbox is untested"
    exit
fi

# ---- Inside.

cd /release
if [ "$(cat /proc/1/comm)" = systemd ]; then
    boots=true
    exec >log 2>&1
    trap 'echo $? >result' EXIT
    # Packages start and restart their services themselves.
    rm -f /usr/sbin/policy-rc.d
else
    boots=false
fi
trap 'echo "FAILED: line $LINENO" >&2' ERR

export DEBIAN_FRONTEND=noninteractive LC_ALL=C
# Written by installers, not by debootstrap.
[ -e /etc/hosts ] || echo 127.0.0.1 localhost >/etc/hosts
ctl=
member=

fail() {
    echo "FAILED: $*" >&2
    tail -n 20 /tmp/log >&2
    exit 1
}

# Starts a member in the background and waits until it serves.
run() {
    "$@" >/tmp/log 2>&1 &
    member=$!
    for _ in $(seq 300); do
        if "$ctl" endpoint health >/dev/null 2>&1; then return; fi
        kill -0 "$member" 2>/dev/null || fail "it ended: $*"
        sleep 0.1
    done
    fail "it does not serve: $*"
}

# Ends it orderly.
end() {
    kill "$member"
    wait "$member" || fail "it did not end well"
}

start_service() {
    if $boots; then
        systemctl restart "$1" || fail_service "$1" "does not start"
    else
        run_unit "$1"
    fi
}

# Ends a service orderly; etcd 3.4 ends with 143 all the same.
stop_service() {
    if $boots; then
        systemctl stop "$1"
        [ "$(systemctl show --property=Result --value "$1")" = success ] || fail_service "$1" "did not end well"
    else
        kill "$member"
        wait "$member" || [ $? = "${2:-0}" ] || fail "it did not end well"
    fi
}

# Puts another package in the place of the one whose service runs.
replace_service() {
    $boots || stop_service "$1" "${3:-0}"
    dpkg -i "$2"
    if $boots; then
        systemctl is-active --quiet "$1" || fail_service "$1" "does not run after it was replaced"
    else
        start_service "$1"
    fi
}

fail_service() {
    journalctl --no-pager --unit="$1" --lines=20 >/tmp/log
    fail "the service $1 $2"
}

# What systemd does with a unit: its variables, the file with more of them, and the command as its user.
run_unit() {
    local unit=/lib/systemd/system/$1.service user command file
    user=$(sed -n 's/^User=//p' "$unit")
    command=$(sed -n 's/^ExecStart=//p' "$unit")
    file=$(sed -n 's/^EnvironmentFile=-//p' "$unit" | sed "s/%p/$1/")
    set -a
    eval "$(sed -n 's/^Environment=//p' "$unit" | sed "s/%H/$(hostname)/")"
    # shellcheck disable=SC1090 # the user's
    [ -z "$file" ] || . "$file"
    set +a
    eval "run setpriv --reuid=$user --regid=$user --init-groups $command"
}

same() {
    local found
    found=$("$ctl" get --print-value-only "$1")
    [ "$found" = "$2" ] || fail "$1 is '$found' instead of '$2'"
}

# The same package with a higher version.
next() {
    dpkg-deb --raw-extract "$1" /tmp/next
    sed -i 's/^Version: .*/Version: 999-1/' /tmp/next/DEBIAN/control
    dpkg-deb --root-owner-group -Znone --build /tmp/next /tmp/next.deb >/dev/null
    rm -r /tmp/next
}

# Runs a command as if the package adduser had been removed.
without_adduser() {
    mv /usr/sbin/adduser /usr/sbin/deluser /tmp
    "$@"
    mv /tmp/adduser /tmp/deluser /usr/sbin
}

# Waits until the directory holds a file with a matching name.
await_file() {
    for _ in $(seq 300); do
        [ -z "$(find "$1" -name "$2")" ] || return 0
        sleep 0.1
    done
    fail "there is no $2 in $1"
}

echo "== archive"
mkdir /tmp/archive
tar -C /tmp/archive --strip-components=1 -xzf quorate-v*.tar.gz
ctl=$PWD/etcdctl
[ -x "$ctl" ] || ctl=/tmp/archive/etcdctl
"$ctl" version
/tmp/archive/etcd --version | sed -n 1p | grep '^etcd Version: ' >/dev/null
/tmp/archive/etcdutl version | grep 'etcdutl version' >/dev/null
run bash -c 'cd /tmp/archive && exec -a etcd ./etcd'
grep -q ^etcd "/proc/$member/cmdline" || fail "pgrep -f ^etcd does not find it"
"$ctl" put from archive
same from archive
end
/tmp/archive/quorate-sim chaos --seed 0 --faults none -- /tmp/archive/quoratectl put from chaos
(cd /tmp/archive && ./quorate-sim list >/tmp/log 2>&1) || fail "quorate-sim cannot list the archive's scenarios"
/tmp/archive/quorate-sim-real --version >/dev/null || fail "the archive cannot run scenarios with --real"

echo "== image"
mkdir /tmp/image
image=$(echo ./*-image-*.tar)
etcd_version=$(/tmp/archive/etcd --version | sed -n 's/^etcd Version: //p')
tar -xOf "$image" manifest.json | grep -F "quorate:$etcd_version-quorate." >/dev/null || fail "the image has no tag for kubeadm"
layer=$(tar -xOf "$image" manifest.json | sed 's/.*"Layers":\["\([^"]*\).*/\1/')
tar -xOf "$image" "$layer" | tar -C /tmp/image -xz
# What a container engine adds.
cp /etc/hosts /tmp/image/etc
mkdir /tmp/image/proc /tmp/image/dev
mount -t proc proc /tmp/image/proc
mount --bind /dev /tmp/image/dev
chroot /tmp/image /usr/local/bin/quorate-sim chaos --seed 0 --faults none -- /usr/local/bin/etcdctl put from chaos
# No shell is there: this is the image's own command in its own folder.
run unshare --root=/tmp/image --wd=/var/lib/etcd /usr/local/bin/etcd
"$ctl" put from image
same from image
chroot /tmp/image /usr/local/bin/etcdctl get from | grep -x image >/dev/null || fail "the image's client finds nothing"
end

echo "== Debian package quorate"
package=$(echo ./quorate_*.deb)
dpkg -i "$package"
start_service quorate
"$ctl" put from quorate
if $boots; then
    # systemd starts it again after a crash.
    systemctl kill --signal=KILL quorate
    for _ in $(seq 300); do
        [ "$(systemctl show --property=NRestarts,ActiveState --value quorate | paste -sd ' ')" != "1 active" ] || break
        sleep 0.1
    done
    same from quorate
fi
next "$package"
replace_service quorate /tmp/next.deb
same from quorate
stop_service quorate
dpkg --remove quorate
[ -d /var/lib/quorate/data/member ] || fail "removing the package removed its data"
dpkg --purge quorate
[ ! -e /var/lib/quorate ] || fail "data of a purged package are left"
! getent passwd quorate >/dev/null || fail "the user of a purged package is left"

echo "== Debian package quorate, with the documented directories"
for file in ./quorate_*.deb ./quorate-etcd_*.deb; do
    dpkg-deb --field "$file" Depends | grep -w adduser >/dev/null || fail "$file does not depend on adduser"
done
mkdir /var/lib/quorate
mount -t tmpfs tmpfs /var/lib/quorate
dpkg -i "$package"
install -d -o quorate -g quorate /mnt/backups /srv/wal
$boots || install -d -o quorate -g quorate /var/log/quorate
cat >>/etc/quorate/quorate.yml <<'END'
backup-dir: /mnt/backups
wal-dir: /srv/wal/quorate
log-outputs: [/var/log/quorate/etcd.log]
END
start_service quorate
"$ctl" put from directories
await_file /mnt/backups '*.db'
await_file /srv/wal '*.wal'
await_file /var/log/quorate etcd.log
stop_service quorate
quorateutl backup verify /mnt/backups
if $boots; then
    echo AWS_REGION=from-the-file >/etc/default/quorate
    start_service quorate
    grep -qz '^AWS_REGION=from-the-file$' "/proc/$(systemctl show --property=MainPID --value quorate)/environ" ||
        fail "the service does not read /etc/default/quorate"
    stop_service quorate
fi
dpkg --remove quorate
mkdir /var/lib/quorate/backups
mount -t tmpfs tmpfs /var/lib/quorate/backups
touch /var/lib/quorate/backups/kept
without_adduser dpkg --purge quorate
[ ! -e /var/lib/quorate/data ] || fail "a purge left data on a mounted volume"
[ -e /var/lib/quorate/backups/kept ] || fail "a purge emptied a volume below the data directory"
[ ! -e /var/log/quorate ] || fail "a purge left the logs"
[ -n "$(ls -A /mnt/backups)" ] || fail "a purge removed the backups"

echo "== Debian package quorate-etcd, in place of etcd-server"
dpkg -i ./etcd-server_*.deb
cat >/etc/default/etcd <<'END'
ETCD_NAME=customised
ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:4001
ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:4001
DAEMON_ARGS="--snapshot-count 5000"
END
cp /etc/default/etcd /tmp/customised
export ETCDCTL_ENDPOINTS=http://127.0.0.1:4001
start_service etcd
"$ctl" put from etcd-server
package=$(echo ./quorate-etcd_*.deb)
replace_service etcd "$package" 143
/usr/bin/etcd --version | grep '^quorate' >/dev/null || fail "/usr/bin/etcd is not Quorate"
cmp /etc/default/etcd /tmp/customised
same from etcd-server
"$ctl" member list | grep customised >/dev/null || fail "the member has another name"
next "$package"
replace_service etcd /tmp/next.deb
cmp /etc/default/etcd /tmp/customised
same from etcd-server
stop_service etcd
# Debian's etcd is older than the data are now, and would not start.
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
dpkg --remove quorate-etcd
dpkg -i ./etcd-server_*.deb
cmp /etc/default/etcd /tmp/customised
[ -d /var/lib/etcd/default/member ] || fail "removing the package removed its data"
dpkg --purge quorate-etcd
[ -d /var/lib/etcd/default/member ] || fail "purging a package that is not in use removed data"

echo "== Debian package quorate-etcd, purged without adduser"
dpkg -i "$package"
dpkg --remove quorate-etcd
without_adduser dpkg --purge quorate-etcd
[ ! -e /var/lib/etcd ] || fail "data of a purged package are left"

echo "== Debian package etcd-server, purged after and during the switch"
dpkg --purge etcd-server
! $boots || rm /usr/sbin/policy-rc.d
for when in after during; do
    dpkg -i ./etcd-server_*.deb
    cp /tmp/customised /etc/default/etcd
    start_service etcd
    "$ctl" put purged "$when"
    [ "$when" = after ] || echo etcd-server purge | dpkg --set-selections
    replace_service etcd "$package" 143
    dpkg --purge etcd-server
    [ -d /var/lib/etcd/default/member ] || fail "purging etcd-server $when the switch deleted the data"
    cmp /etc/default/etcd /tmp/customised
    [ -L /etc/systemd/system/multi-user.target.wants/etcd.service ] || fail "purging etcd-server disabled the service"
    stop_service etcd
    start_service etcd
    same purged "$when"
    stop_service etcd
    dpkg --purge quorate-etcd
    [ -z "$(dpkg-divert --list quorate-etcd)" ] || fail "a purged package left a diversion"
done

echo "== Debian packages, purged while the archive's binary uses their data"
for name in quorate-etcd quorate; do
    data=/var/lib/${name#quorate-}/data
    dpkg -i "./$name"_*.deb
    dpkg --remove "$name"
    run env -i /tmp/archive/quorate --data-dir "$data" \
        --listen-client-urls "$ETCDCTL_ENDPOINTS" --advertise-client-urls "$ETCDCTL_ENDPOINTS"
    wal=$(stat --format=%i "$data"/member/wal/*.wal)
    dpkg --purge "$name"
    [ "$(stat --format=%i "$data"/member/wal/*.wal)" = "$wal" ] || fail "purging $name deleted data in use"
    end
done

echo "all packages were installed, used, replaced and removed"
