#!/bin/bash
# Process 1 of a machine: boot.sh FOLDER CGROUP [ENGINE-OPTION].
# FOLDER has the machine's disk, and its containers run below CGROUP.
# The code in FOLDER/source, if that exists, replaces that of the installed package. So does the engine in FOLDER/engine.
set -eu
folder=$(realpath "$1") root=$1/root tree=$(readlink "$1/tree") checkout=$(readlink "$1/source" || true)
hostname "${folder##*/}"
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$folder/upper,workdir=$folder/work" "$root"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount --rbind /sys/fs/cgroup "$root/sys/fs/cgroup"
mount --rbind /dev "$root/dev"
mount -t tmpfs tmpfs "$root/dev/shm"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
for state in containerd docker swarm; do # an overlay cannot lie on another one
    mkdir -p "$folder/disk/$state" "$root/var/lib/$state"
    mount --bind "$folder/disk/$state" "$root/var/lib/$state"
done
mkdir -p "$root"/{old,run/lock,run/checkout,run/engine,mnt/shared}
mount --bind "$folder/../../shared" "$root/mnt/shared"
[ ! -e "$folder/engine" ] || mount --bind -o ro "$folder/engine" "$root/run/engine"
if [ -n "$checkout" ]; then
    mount --bind "$checkout" "$root/run/checkout"
    for installed in "$root"/{usr/lib,opt}/swarm/lib/python3*/site-packages/swarm; do # the package's Python and libraries stay
        [ ! -d "$installed" ] || mount --bind -o ro "$checkout/swarm" "$installed"
    done
fi
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$(hostname)" >"$root/etc/hosts"
: >"$root/etc/resolv.conf"
cp "$folder/before" "$root/run/before"
read -r pid _ </proc/self/stat # as the processes outside know it
echo "$pid" >"$folder/new-pid"
cd "$root"
pivot_root . old
mv "/old$folder"/{new-pid,pid}
umount -l /old
exec /bin/bash -c '
    trap "kill \$(cat /run/docker.pid); swarm stop --processes; exit" TERM
    . /run/before >/var/log/before.log 2>&1
    PATH=/run/engine:$PATH dockerd "--cgroup-parent=/$0" "$@" >/var/log/engine.log 2>&1 </dev/null &
    while :; do sleep 3600 & wait $!; done' "${@:2}"
