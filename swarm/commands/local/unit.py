"""Prints the systemd unit that starts this machine's node at every boot, for `swarm unit`.

The node's state records everything that was typed when the node was created, so one unit fits every node. The unit sets
only what systemd would otherwise do wrong, each setting with its reason in the text.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from swarm.commands.common import output
from swarm.commands.common.context import usage
from swarm.ports.storage.paths import NODE_FILE, default_state_dir

_SYSTEM = """\
# Starts this machine's swarm node at every boot. As root:
#   swarm unit > /etc/systemd/system/swarm.service && systemctl daemon-reload && systemctl enable swarm
# This does not restart a running node. To hand it over to systemd: swarm stop && systemctl start swarm
[Unit]
Description=swarm node
Wants=network-online.target
After=network-online.target docker.service
"""
_USER = """\
# Starts this user's swarm node whenever the machine boots:
#   swarm unit > ~/.config/systemd/user/swarm.service && systemctl --user daemon-reload && systemctl --user enable swarm
#   loginctl enable-linger
# This does not restart a running node. To hand it over to systemd: swarm stop && systemctl --user start swarm
[Unit]
Description=swarm node
"""
_REST = """\
# Start nothing after `swarm leave`: `swarm up` would create a new cluster.
ConditionPathExists={node_file}

[Service]
Type=exec
ExecStart={command}
Restart=on-failure
RestartSec=2
# Exit code 2 means wrong options: retrying cannot help.
RestartPreventExitStatus=2
# Tasks keep running while their node is stopped, restarted or upgraded.
KillMode=process
# When the machine shuts down, stop the tasks after their node, each with its own stop signal and grace period.
ExecStopPost=/bin/sh -c '[ "$$({systemctl} is-system-running)" != stopping ] || exec "$$@"' sh {stop_command}
# Lets the node ask for more time than systemd's default when a task has a long grace period.
NotifyAccess=exec
# The node restarts a task that runs out of memory; by default, systemd would stop the whole node.
OOMPolicy=continue
# The limit would cover all plain processes that the node runs.
TasksMax=infinity
# The node raises its own limit as needed. Its tasks start with the usual 1024, because `select` fails beyond that.
LimitNOFILE=1024:524288

[Install]
WantedBy={target}
"""
_NEEDS_QUOTES = frozenset(" \t\"'\\;")


def show(state_dir: Path | None) -> None:
    """Print the unit for the node of this state directory."""
    directory = state_dir or default_state_dir()
    if not str(directory).isprintable():
        usage(
            "--state-dir has a line break or another control character, which a unit cannot hold: use another directory"
        )
    sys.stdout.write(unit((sys.executable, "-m", "swarm"), directory, of_system=os.geteuid() == 0))
    if not (directory / NODE_FILE).exists():
        output.note(
            f"there is no node in {directory} yet: create one with swarm up or swarm join; from then on, the unit starts it"
        )


def unit(program: Sequence[str], state_dir: Path, *, of_system: bool) -> str:
    """The text of a unit that runs the node of a state directory, for the machine's own systemd or for a user's."""
    of_node = ("--state-dir", str(state_dir))
    rest = _REST.format(
        node_file=str(state_dir / NODE_FILE).replace("%", "%%"),
        command=" ".join(map(_word, (*program, "up", *of_node))),
        stop_command=" ".join(map(_word, (*program, "stop", "--processes", *of_node))),
        systemctl="systemctl" if of_system else "systemctl --user",
        target="multi-user.target" if of_system else "default.target",
    )
    return (_SYSTEM if of_system else _USER) + rest


def _word(text: str) -> str:
    """One argument in the form that systemd.service(5) reads."""
    text = text.replace("%", "%%").replace("$", "$$")
    if not _NEEDS_QUOTES & set(text):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
