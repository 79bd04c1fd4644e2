#!/bin/bash
# Process 1 of a machine: boot.sh TREE FOLDER NAME CHECKOUT. The machine's disk is in FOLDER.
# The source code in CHECKOUT replaces that of the installed package, unless CHECKOUT is empty.
set -eu
tree=$1 folder=$2 root=$2/root checkout=$4
hostname "$3"
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$folder/upper,workdir=$folder/work" "$root"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount --rbind /sys/fs/cgroup "$root/sys/fs/cgroup"
mount --rbind /dev "$root/dev"
mount -t tmpfs tmpfs "$root/dev/shm"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
for state in docker swarm; do # an overlay cannot lie on another one
    mkdir -p "$folder/disk/$state" "$root/var/lib/$state"
    mount --bind "$folder/disk/$state" "$root/var/lib/$state"
done
if [ -d "$folder/../../shared" ]; then # a directory of the lab, which all of its machines see
    mkdir -p "$root/mnt/shared"
    mount --bind "$folder/../../shared" "$root/mnt/shared"
fi
mkdir -p "$root/old" "$root/run/lock" "$root/run/checkout"
if [ -n "$checkout" ]; then
    mount --bind "$checkout" "$root/run/checkout"
    for installed in "$root"/{usr/lib,opt}/swarm/lib/python3*/site-packages/swarm; do # the package's Python and libraries stay
        [ ! -d "$installed" ] || mount --bind "$checkout/swarm" "$installed"
    done
fi
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$3" >"$root/etc/hosts"
: >"$root/etc/resolv.conf"
cp "$folder/before" "$root/run/before"
read -r pid _ </proc/self/stat # as the processes outside know it
echo "$pid" >"$folder/pid"
cd "$root"
pivot_root . old
umount -l /old
exec /bin/bash -c '
    trap "kill \$(cat /run/docker.pid); swarm stop --processes; exit" TERM
    engine="exec dockerd"
    . /run/before >/var/log/before.log 2>&1
    ($engine) >/var/log/engine.log 2>&1 </dev/null &
    while :; do sleep 3600 & wait $!; done'
