"""Defines the bash program that connects an SSH session to a manager's port. It needs only `dd`, and bash's /dev/tcp.

The client sends a line with a host and a port. The relay answers with `MARKER` once it has connected, and then copies
bytes in both directions. In an ordinary account, the client sends the program as the session's command. In the account
without a shell, the program is installed, and ignores the line.
"""

from __future__ import annotations

import shlex

MARKER = "swarm-tunnel-is-open"
_COPY = "dd bs=65536"
"""A command that writes what it reads at once. The `cat` of uutils 0.8 (Ubuntu 26.04) uses splice(2) instead, which keeps
sshd's pipe locked while it waits for the socket, so that sshd cannot read the bytes that are already there.
"""
_RELAY = (
    # bash cannot limit a connection attempt. This job ends the attempt when the client gives up.
    "{ read -r; kill $$; } <&0 & "
    "exec 3<>/dev/tcp/$host/$port; failed=$?; kill -KILL %1; wait 2>/dev/null; [ $failed = 0 ] || exit 1; "
    f"echo {MARKER}; "
    # If the manager closes first, sshd ends the job's input. `wait -n` would sometimes return for the job killed above.
    # After a failed write, the reader goes on, because it may still hold the manager's last bytes.
    f"{{ {_COPY} && kill $$; }} <&0 >&3 2>/dev/null & exec {_COPY} <&3 2>/dev/null"
)
REMOTE_COMMAND = f"exec bash --norc +o posix -c 'read -r host port || exit; {_RELAY}'"
"""A command that sh, fish and csh read alike, because the quotes enclose no newline, backslash or exclamation mark."""


def render_login_shell(bash_path: str, keys_path: str, host: str, port: int) -> str:
    """Return the login shell of the account without a shell, which relays only to this host and port.

    sshd calls it as `SHELL -c COMMAND` with the key's forced command, which is the key's fingerprint. Each session looks
    that up again, because an SSH connection outlives the removal of its key. With `-p`, bash ignores BASH_ENV and its like.
    """
    return f"""\
#!{bash_path} -p
PATH=/usr/bin:/bin
refuse() {{ echo "$1" >&2; exit 1; }}
[ "$1" = -c ] && grep -qsF -e "command=\\"$2\\"" {shlex.quote(keys_path)} || refuse 'this key no longer has access'
[[ $SSH_ORIGINAL_COMMAND = *{MARKER}* ]] || refuse 'your key works, but this account has no shell: use `swarm login`'
read -r -n 1024 || exit
host={shlex.quote(host)} port={port}
{_RELAY}
"""
