"""A stand-in for an `ssh` that shares connections, with which the real tunnel runs its relay on this machine.

Files in the fake's folder configure it: `HOST.down`, `HOST.silent`, `HOST.question` (whose answer is `secret`), `profile`
and `settings`. It appends each login to `logins`, and the ID of each of its processes to `pids`.
"""

from __future__ import annotations

import os
from pathlib import Path

SSH = """#!/bin/sh
echo $$ >>"$FAKE/pids"
mode=session path=
while [ "$1" != -- ]; do
    case $1 in -G) mode=settings ;; -O) mode=check ;; -N) mode=master ;; -S) path=$2 ;; esac
    shift
done
host=$2
log_in() {
    echo "$host" >>"$FAKE/logins"
    [ ! -e "$FAKE/$host.down" ] || { echo "ssh: connect to host $host port 22: Connection refused" >&2; exit 255; }
    [ ! -e "$FAKE/$host.silent" ] || exec sleep 600
    [ -e "$FAKE/$host.question" ] || return 0
    for attempt in 1 2 3; do
        "$SSH_ASKPASS" "$(cat "$FAKE/$host.question")" >"$FAKE/answer.$$"
        [ "$(cat "$FAKE/answer.$$")" != secret ] || return 0
    done
    echo "$host: Permission denied (publickey)." >&2; exit 255
}
case $mode in
settings) echo pubkeyacceptedalgorithms ssh-ed25519; cat "$FAKE/settings" 2>/dev/null; exit 0 ;;
check) exec test -e "$FAKE/own-master" ;;
master) log_in; : >"$path"; exec sleep 600 ;;
esac
[ -e "${path:-$FAKE/own-master}" ] || log_in
[ ! -e "$FAKE/profile" ] || . "$FAKE/profile"
# Like sshd, close the command's input when the command exits.
mkfifo "$FAKE/input.$$"
exec 3<&0
/bin/cat <&3 >"$FAKE/input.$$" &
sh -c "$3" <"$FAKE/input.$$" 3<&-
code=$?
kill $! 2>/dev/null
exit $code
"""


def install_sharing_ssh(folder: Path) -> dict[str, str]:
    """Create the stand-in, and return the environment variables that select it."""
    program = folder / "bin/ssh"
    program.parent.mkdir(parents=True)
    program.write_text(SSH)
    program.chmod(0o755)
    return {"PATH": f"{program.parent}:{os.environ['PATH']}", "FAKE": str(folder)}
