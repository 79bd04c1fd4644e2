"""Implements `swarm unit`, which prints the systemd unit that starts the local node at boot.

The node's state directory records the options it was created with, so the same unit works for every node. The unit
overrides only the systemd defaults that would be wrong, with a comment explaining each.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from swarm.commands.common import output
from swarm.commands.common.context import exit_with_usage_error
from swarm.ports.storage.paths import NODE_FILE, default_state_dir

_SYSTEM_UNIT_HEADER = """\
# Starts this machine's swarm node at every boot. As root:
#   swarm unit > /etc/systemd/system/swarm.service && systemctl daemon-reload && systemctl enable swarm
# This does not restart a running node. To hand it over to systemd: swarm stop && systemctl start swarm
[Unit]
Description=swarm node
Wants=network-online.target
After=network-online.target docker.service
"""
_USER_UNIT_HEADER = """\
# Starts this user's swarm node whenever the machine boots:
#   swarm unit > ~/.config/systemd/user/swarm.service && systemctl --user daemon-reload && systemctl --user enable swarm
#   loginctl enable-linger
# This does not restart a running node. To hand it over to systemd: swarm stop && systemctl --user start swarm
[Unit]
Description=swarm node
"""
_UNIT_BODY = """\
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
_CHARACTERS_TO_QUOTE = frozenset(" \t\"'\\;")


def show_unit(state_dir: Path | None) -> None:
    """Print the unit for the node of this state directory."""
    directory = state_dir or default_state_dir()
    if not str(directory).isprintable():
        exit_with_usage_error(
            "--state-dir contains a line break or another control character, which a unit file cannot hold: "
            "use another directory"
        )
    sys.stdout.write(render_unit((sys.executable, "-m", "swarm"), directory, is_system_unit=os.geteuid() == 0))
    if not (directory / NODE_FILE).exists():
        output.note(
            f"there is no node in {directory} yet: create one with `swarm up` or `swarm join`; from then on, "
            "the systemd unit starts the node"
        )


def render_unit(swarm_command: Sequence[str], state_dir: Path, *, is_system_unit: bool) -> str:
    """Return the text of a system or user unit that runs the node in `state_dir`."""
    of_node = ("--state-dir", str(state_dir))
    rest = _UNIT_BODY.format(
        node_file=str(state_dir / NODE_FILE).replace("%", "%%"),
        command=" ".join(map(_quote_argument, (*swarm_command, "up", *of_node))),
        stop_command=" ".join(map(_quote_argument, (*swarm_command, "stop", "--processes", *of_node))),
        systemctl="systemctl" if is_system_unit else "systemctl --user",
        target="multi-user.target" if is_system_unit else "default.target",
    )
    return (_SYSTEM_UNIT_HEADER if is_system_unit else _USER_UNIT_HEADER) + rest


def _quote_argument(text: str) -> str:
    """Quote one argument as systemd.service(5) requires."""
    text = text.replace("%", "%%").replace("$", "$$")
    if not _CHARACTERS_TO_QUOTE & set(text):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
