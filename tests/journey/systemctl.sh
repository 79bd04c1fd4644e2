#!/bin/sh
# Stands in for systemd, which lab machines lack. It enables, starts and shows a unit by its ConditionPathExists,
# Environment and ExecStart, and ignores all other settings: it neither restarts a daemon nor stops tasks at shutdown.
# `boot` starts enabled units.
set -eu
[ "$1" != --no-ask-password ] || shift
command=$1
for name; do :; done # the last argument
unit=/usr/lib/systemd/system/${name%.service}.service
wanted=/etc/systemd/system/multi-user.target.wants
pid_file=/run/${name%.service}.pid
is_active() { [ -s "$pid_file" ] && grep -qs '^State:.[^Z]' "/proc/$(cat "$pid_file")/status"; }
case $command in
enable) mkdir -p $wanted && ln -sf "$unit" $wanted ;;
boot) rm -f /run/swarm.pid; [ ! -e $wanted/swarm.service ] || exec "$0" start swarm ;;
show)
    [ -e "$unit" ] || { echo LoadState=not-found; exit 0; }
    echo LoadState=loaded
    if is_active; then echo ActiveState=active; else echo ActiveState=inactive; fi
    sed -n 's/^ExecStart=\(.*\)/ExecStart={ argv[]=\1 ; }/p' "$unit"
    ;;
start)
    [ -e "$unit" ] || { echo "Unit ${unit##*/} not found." >&2; exit 5; }
    ! is_active && [ -n "$(ls $(sed -n 's/^ConditionPathExists=|//p' "$unit") 2>/dev/null)" ] || exit 0
    cd /
    env -i PATH="$PATH" $(sed -n 's/^Environment=//p' "$unit") setsid $(sed -n 's/^ExecStart=//p' "$unit") </dev/null >>/var/log/journal.log 2>&1 &
    echo $! >"$pid_file"
    ;;
stop)
    ! is_active || kill "$(cat "$pid_file")"
    while is_active; do sleep 0.1; done
    ;;
reset-failed) ;;
*) echo "the lab's systemctl does not support: $*" >&2; exit 1 ;;
esac
