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
    # The background job copies from the client to the manager, and the main process copies the other way. If the
    # manager closes first, sshd closes the job's input, which ends the job. `wait -n` is not used, because it sometimes
    # returns for the job killed above. After a failed write to the manager, the main process keeps copying, because the
    # manager's last bytes may not have been delivered yet.
    f"{{ {_COPY} && kill $$; }} <&0 >&3 2>/dev/null & exec {_COPY} <&3 2>/dev/null"
)
REMOTE_COMMAND = f"exec bash --norc +o posix -c 'read -r host port || exit; {_RELAY}'"
"""A command that sh, fish and csh read alike, because the quotes enclose no newline, backslash or exclamation mark."""


def render_login_shell(bash_path: str, keys_path: str, host: str, port: int) -> str:
    """Return the script that serves as the `swarm-login` account's shell. It only relays to `host` and `port`.

    sshd runs it as `SHELL -c COMMAND`, where COMMAND is the key's forced command: the key's fingerprint. The script
    checks in each session that the fingerprint is still in `authorized_keys`, because an SSH connection stays open
    after its key is removed. `-p` makes bash ignore BASH_ENV and similar variables.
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
