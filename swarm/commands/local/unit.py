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
from swarm.ports.oom import PROTECTED_SCORE
from swarm.ports.service_manager import KEPT_CGROUP_SUFFIX, UNIT_VARIABLE, WATCHDOG_VARIABLE
from swarm.ports.storage.paths import NODE_FILE, START_SOCKET_NAME, default_state_dir

_SYSTEM_UNIT_HEADER = """\
# Starts this machine's swarm node at every boot. As root:
#   swarm unit > /etc/systemd/system/swarm.service && systemctl daemon-reload && systemctl enable swarm
# `swarm up --detach` and `swarm join --detach` then start this unit. If the node is running, `swarm stop` it first.
[Unit]
Description=swarm node
Wants=network-online.target
After=network-online.target docker.service
"""
_USER_UNIT_HEADER = """\
# Starts this user's swarm node whenever the machine boots:
#   swarm unit > ~/.config/systemd/user/swarm.service && systemctl --user daemon-reload && systemctl --user enable swarm
#   loginctl enable-linger
# `swarm up --detach` and `swarm join --detach` then start this unit. If the node is running, `swarm stop` it first.
[Unit]
Description=swarm node
"""
_UNIT_BODY = """\
# Start only if there is a node, or if `swarm up --detach` or `swarm join --detach` is waiting to create one.
ConditionPathExists=|{node_file}
ConditionPathExists=|{start_socket}

[Service]
# The start is complete once the node answers commands, even if it is locked or has no leader.
Type=notify
{needrestart}ExecStart={command}
# Keeps this `swarm up` from creating a cluster by itself.
Environment={unit_variable}=1
# A slow machine may take long to load a large cluster's state; a second attempt would be no faster.
TimeoutStartSec=infinity
Restart=on-failure
RestartSec=2
# Exit code 2 means wrong options: retrying cannot help.
RestartPreventExitStatus=2
# Restart a daemon that has hung for this many seconds; 0 turns that off. The daemon sets the watchdog itself, because
# WatchdogSec would keep killing an older version after a downgrade.
Environment={watchdog_variable}=120
# The default signal would write the cluster's keys to a core dump.
WatchdogSignal=SIGKILL
# Heartbeats, name lookups and the proxy should not wait behind busy containers, or be paged out for them.
CPUWeight=300
MemoryLow=192M
# Tasks keep running while their node is stopped, restarted or upgraded.
KillMode=process
# At shutdown, this stops the node's proxy, and any plain processes that the daemon has not stopped itself.
ExecStopPost=/bin/sh -c '[ "$$({systemctl} is-system-running)" != stopping ] || exec "$$@"' sh {stop_command}
# Move the processes that keep running out of the unit's cgroup, or systemd logs each of them as left over. The next
# daemon moves them back.
ExecStopPost=-/bin/sh -c '{keep_script}'
# Lets the node ask for more time than systemd's default when a task has a long grace period.
NotifyAccess=exec
# The node restarts a task that runs out of memory; by default, systemd would stop the whole node.
OOMPolicy=continue
{oom_protection}# The limit would cover all plain processes that the node runs.
TasksMax=infinity
# The node raises its own limit as needed. Its tasks start with the usual 1024, because `select` fails beyond that.
LimitNOFILE=1024:524288

[Install]
WantedBy={target}
"""
_KEEP_SCRIPT = (
    'own=/sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup); [ -f "$own/cgroup.procs" ] || exit 0; '
    f'mkdir -p "$own{KEPT_CGROUP_SUFFIX}" && for pid in $(cat "$own/cgroup.procs"); do '
    f'[ $pid = $$ ] || echo $pid 2>/dev/null >"$own{KEPT_CGROUP_SUFFIX}/cgroup.procs"; done; '
    f'rmdir "$own{KEPT_CGROUP_SUFFIX}" 2>/dev/null; exit 0'
)
_OOM_PROTECTION = f"""\
# When memory runs out, the kernel should kill a task, not the node. Tasks do not inherit this.
OOMScoreAdjust={PROTECTED_SCORE}
"""
_NEEDRESTART_EXEMPTION = """\
# On Ubuntu, needrestart would restart the node after unattended upgrades, with no regard for the quorum, leases or
# autolock. The node reloads its proxy by itself, and `swarm doctor` reports other programs. An existing file is kept.
ExecStartPre=-/bin/sh -c '[ ! -d /etc/apt ] || [ -e "$$0" ] || { mkdir -p "$$(dirname "$$0")" && echo "$$1" >"$$0"; }' \
/etc/needrestart/conf.d/trio-swarm.conf '$$nrconf{override_rc}{qr(^swarm[.]service)} = 0;'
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
            f"there is no node in {directory} yet: install the unit, then create the node with `swarm up --detach` "
            "or `swarm join --detach`"
        )


def render_unit(swarm_command: Sequence[str], state_dir: Path, *, is_system_unit: bool) -> str:
    """Return the text of a system or user unit that runs the node in `state_dir`."""
    of_node = ("--state-dir", str(state_dir))
    rest = _UNIT_BODY.format(
        node_file=str(state_dir / NODE_FILE).replace("%", "%%"),
        start_socket=str(state_dir / START_SOCKET_NAME).replace("%", "%%"),
        keep_script=_KEEP_SCRIPT.replace("$", "$$"),
        oom_protection=_OOM_PROTECTION if is_system_unit else "",
        needrestart=_NEEDRESTART_EXEMPTION if is_system_unit else "",
        unit_variable=UNIT_VARIABLE,
        watchdog_variable=WATCHDOG_VARIABLE,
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
