"""Decides what is wrong with one node's machine. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

from attrs import frozen

from swarm.plan.doctor.facts import Check, Finding, KernelTable, MachineFacts, TableName
from swarm.plan.doctor.phrases import DISK_LOAD, RESTART, typed

ROOM_BYTES_MIN = 1_000_000_000
"""As the alert rule `SwarmDiskFull` has it. On small disks, a tenth is enough."""
ROOM_SHARE_MIN = 0.1
FILES_SHARE_MIN = 0.05
FLUSH_S_MAX = 0.1
"""Each change of the cluster waits for one flush on most managers. Good disks take 1 to 10 ms."""
FULL_SHARE = 0.8
"""From here on, a table is about to be full."""


PACKAGES = {"ip": "iproute2", "nft": "nftables", "wg": "wireguard-tools"}
"""The programs that networks between nodes use, with Debian's packages."""
ENCRYPTING = "wg"
"""The one without which networks work, too."""
_SETTINGS = re.compile(r"net\.ipv4\.(ip_forward|conf\.swarm[a-z0-9-]*\.rp_filter)", re.ASCII)
"""Those that a node may have changed. Others could give its programs root's rights."""


@frozen
class _Words:
    """A table in words, and the command that gives it more room. `{0}` is twice the present limit."""

    name: str
    then: str
    remedy: str


_TABLES = {
    TableName.CONNECTIONS: _Words(
        "tracked connections", "new connections are dropped", "sysctl -w net.netfilter.nf_conntrack_max={0}"
    ),
    TableName.NEIGHBOURS: _Words(
        "neighbours in the network",
        "machines and containers lose each other",
        "sysctl -w net.ipv4.neigh.default.gc_thresh3={0} net.ipv4.neigh.default.gc_thresh2={0}",
    ),
    TableName.FILES: _Words("open files of the machine", "no program can open any", "sysctl -w fs.file-max={0}"),
    TableName.DAEMON_FILES: _Words(
        "open files of the daemon",
        "it accepts no connections",
        "prlimit --pid {pid} --nofile={0}",
    ),
    TableName.PROCESSES: _Words("process IDs", "no program can start", "sysctl -w kernel.pid_max={0}"),
    TableName.THREADS: _Words("threads", "no program can start", "sysctl -w kernel.threads-max={0}"),
    TableName.WATCHERS: _Words(
        "watchers of files (inotify)",
        "programs that watch files fail, often with `too many open files`",
        "sysctl -w fs.inotify.max_user_instances={0}",
    ),
    TableName.CLIENT_PORTS: _Words(
        "ports for connections to one address",
        "connections there fail with `cannot assign requested address`",
        'sysctl -w net.ipv4.ip_local_port_range="32768 65535" net.ipv4.tcp_tw_reuse=1',
    ),
}


def machine_findings(
    facts: MachineFacts, node: str, *, is_manager: bool, uses_networks: bool = False
) -> Iterator[Finding]:
    """What is wrong with the machine of the node with this name.

    Remedies are pasted into shells. So they contain only words of ours, numbers, and quoted texts of the node.
    """

    def found(check: Check, text: str, remedy: str) -> Finding:
        return Finding(check, text, remedy, node, on=node)

    path = typed(facts.directory)
    largest = f'df -h {path}; du -xh "$(df --output=target {path} | tail -1)" | sort -h | tail'
    where = f"the disk of {facts.directory}"
    if facts.disk_problem:
        yield found(
            Check.DISK_ROOM, f"{where} cannot be written to: {facts.disk_problem}", f"dmesg | tail -n 20; {largest}"
        )
    elif facts.free_bytes < min(ROOM_BYTES_MIN, ROOM_SHARE_MIN * facts.size_bytes):
        left = f"{facts.free_bytes / 2**20:,.0f} MiB of {facts.size_bytes / 2**20:,.0f} MiB are left"
        yield found(Check.DISK_ROOM, f"{where} is almost full: {left}", largest)
    if facts.files and facts.free_files < FILES_SHARE_MIN * facts.files:
        text = f"{where} can take only {facts.free_files:,} more files, whatever their size"
        yield found(Check.DISK_FILES, text, f"df -i {path}")
    if is_manager and facts.flush_s > FLUSH_S_MAX:
        text = f"{where} takes {1000 * facts.flush_s:.0f} ms for a small write, and changes of the cluster wait for it"
        yield found(Check.DISK_SPEED, text, DISK_LOAD)
    for table in facts.tables:
        if table.name in _TABLES and table.used >= FULL_SHARE * table.limit:
            yield found(Check.KERNEL_TABLE, *_almost_full(table, facts.pid))
    missing = [tool for tool in PACKAGES if tool in facts.missing and tool != ENCRYPTING]
    if uses_networks and missing:
        text = f"networks do not work there without the missing programs: {', '.join(missing)}"
        yield found(Check.PROGRAM, text, f"apt-get install {' '.join(PACKAGES[tool] for tool in missing)}")
    if uses_networks and ENCRYPTING in facts.missing:
        text = f"packets of networks are not encrypted there: the program {ENCRYPTING} is missing"
        remedy = f"apt-get install {PACKAGES[ENCRYPTING]} && {RESTART}"
        yield Finding(Check.PROGRAM, text, remedy, node, on=node, is_suggestion=True)
    for setting in facts.settings:
        if _SETTINGS.fullmatch(setting.name) and setting.wanted.isdecimal():
            text = f"{setting.name} is {setting.value}, so packets between containers are dropped"
            yield found(Check.KERNEL_SETTING, text, f"sysctl -w {setting.name}={setting.wanted}")


def _almost_full(table: KernelTable, pid: int) -> tuple[str, str]:
    words = _TABLES[TableName(table.name)]
    text = f"{table.used:,} of {table.limit:,} {words.name} are in use; when all are, {words.then}"
    return text, words.remedy.format(2 * table.limit, pid=pid)
