"""A stand-in for an `ssh` that shares connections, with which the real tunnel runs its relay on this machine.

Files in the fake's folder configure it: `HOST.down`, `HOST.silent`, `HOST.question` (whose answer is `secret`), `profile`,
`settings` and `agent` (which holds up each login until it says `yes` or `no`). It appends each login to `logins`, and
the ID of each of its processes to `pids`.
"""

from __future__ import annotations

import os
from pathlib import Path

SSH = """#!/bin/sh
echo $$ >>"$FAKE/pids"
mode=session path= debug=:
while [ "$1" != -- ]; do
    case $1 in -G) mode=settings ;; -O) mode=check ;; -N) mode=master ;; -S) path=$2 ;; -v) debug=echo ;; esac
    shift
done
host=$2
log_in() {
    echo "$host" >>"$FAKE/logins"
    $debug "OpenSSH_9.2p1 Debian-2, OpenSSL 3.0.19" >&2; $debug "debug1: Connecting to $host port 22." >&2
    [ ! -e "$FAKE/$host.down" ] || { echo "ssh: connect to host $host port 22: Connection refused" >&2; exit 255; }
    [ ! -e "$FAKE/$host.silent" ] || exec sleep 600
    if [ -e "$FAKE/agent" ]; then
        $debug "debug1: Server accepts key: anna ED25519 SHA256:x agent" >&2
        until [ -s "$FAKE/agent" ]; do sleep 0.01; done
        grep -q yes "$FAKE/agent" || { echo "sign_and_send_pubkey: signing failed: agent refused operation" >&2; exit 255; }
        $debug "Authenticated to $host using publickey." >&2
    fi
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
