"""Checks a node's host: disk, kernel tables, kernel settings and networking tools. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.classes import frozen
from swarm.model.kernel_settings import REPORTABLE_SETTING_PATTERN
from swarm.model.text.quantities import format_size
from swarm.plan.conditions.disks import is_full, lacks_inodes, lacks_space
from swarm.plan.conditions.phrases import DISK_LOAD_COMMAND, RESTART_COMMAND, format_disk_usage_command, quote_for_shell
from swarm.plan.doctor.facts import Check, Finding, KernelTable, KernelTableName, MachineFacts
from swarm.plan.formatting import format_list

DISK_FLUSH_MAX_S = 0.1
"""The longest acceptable disk flush, in seconds. Every cluster change waits for one flush on a majority of managers.
Good disks take 1 to 10 ms.
"""
KERNEL_TABLE_USAGE_RATIO_MAX = 0.8
"""The usage ratio at which a kernel table is reported as almost full."""


NETWORK_TOOL_PACKAGES = {"ip": "iproute2", "nft": "nftables", "wg": "wireguard-tools"}
"""The tools that overlay networks need, mapped to the Debian packages that provide them."""
ENCRYPTION_TOOL = "wg"
"""The tool that is needed only for encryption. Networks work without it."""
RESTIC_TOOL = "restic"
"""The tool that volume backups need."""


@frozen
class _KernelTableDescription:
    """The texts used to report an almost full kernel table: its description, what happens when it fills up, and the
    command that enlarges it.

    The placeholder `{0}` is replaced with twice the table's current limit.
    """

    name: str
    then: str
    remedy: str


_KERNEL_TABLE_DESCRIPTIONS = {
    KernelTableName.CONNECTIONS: _KernelTableDescription(
        "tracked connections", "new connections are dropped", "sysctl -w net.netfilter.nf_conntrack_max={0}"
    ),
    KernelTableName.NEIGHBOURS: _KernelTableDescription(
        "neighbor table entries",
        "hosts and containers cannot reach each other",
        "sysctl -w net.ipv4.neigh.default.gc_thresh3={0} net.ipv4.neigh.default.gc_thresh2={0}",
    ),
    KernelTableName.FILES: _KernelTableDescription(
        "system-wide file handles", "no process can open files", "sysctl -w fs.file-max={0}"
    ),
    KernelTableName.DAEMON_FILES: _KernelTableDescription(
        "file descriptors of the daemon",
        "the daemon cannot accept connections",
        "prlimit --pid {pid} --nofile={0}",
    ),
    KernelTableName.PROCESSES: _KernelTableDescription(
        "process IDs", "no process can start", "sysctl -w kernel.pid_max={0}"
    ),
    KernelTableName.THREADS: _KernelTableDescription(
        "threads", "no process can start", "sysctl -w kernel.threads-max={0}"
    ),
    KernelTableName.WATCHERS: _KernelTableDescription(
        "inotify instances",
        "programs that watch files fail, often with `too many open files`",
        "sysctl -w fs.inotify.max_user_instances={0}",
    ),
    KernelTableName.CLIENT_PORTS: _KernelTableDescription(
        "ephemeral ports for one destination",
        "connections to that destination fail with `cannot assign requested address`",
        'sysctl -w net.ipv4.ip_local_port_range="32768 65535" net.ipv4.tcp_tw_reuse=1',
    ),
}


def check_host(facts: MachineFacts, node: str, *, is_manager: bool, uses_networks: bool = False) -> Iterator[Finding]:
    """Yield the findings for the host of the named node.

    Remedies are pasted into shells, so they contain only fixed text, numbers, and shell-quoted values from the node.
    """

    def make_finding(check: Check, text: str, remedy: str) -> Finding:
        return Finding(check, text, remedy, node, on=node)

    path = quote_for_shell(facts.directory)
    largest = format_disk_usage_command(facts.directory)
    disk = f"the disk that holds {facts.directory}"
    if facts.disk_problem:
        yield make_finding(
            Check.DISK_ROOM, f"{disk} is not writable: {facts.disk_problem}", f"dmesg | tail -n 20; {largest}"
        )
    elif lacks_space(facts.disk):
        free_text = f"{format_size(facts.free_bytes)} of {format_size(facts.size_bytes)} free"
        yield make_finding(
            Check.DISK_ROOM, f"{disk} is {'' if is_full(facts.disk) else 'almost '}full: {free_text}", largest
        )
    if lacks_inodes(facts.disk):
        text = f"{disk} is running out of inodes: it can hold only {facts.free_files:,} more files"
        yield make_finding(Check.DISK_FILES, text, f"df -i {path}")
    if is_manager and facts.flush_s > DISK_FLUSH_MAX_S:
        text = f"{disk} takes {1000 * facts.flush_s:.0f} ms for a small write, which delays every change to the cluster"
        yield make_finding(Check.DISK_SPEED, text, DISK_LOAD_COMMAND)
    for table in facts.tables:
        if table.name in _KERNEL_TABLE_DESCRIPTIONS and table.used >= KERNEL_TABLE_USAGE_RATIO_MAX * table.limit:
            yield make_finding(Check.KERNEL_TABLE, *_describe_full_table(table, facts.pid))
    missing = [tool for tool in NETWORK_TOOL_PACKAGES if tool in facts.missing and tool != ENCRYPTION_TOOL]
    if uses_networks and missing:
        text = f"networks do not work on this node because these programs are missing: {', '.join(missing)}"
        yield make_finding(
            Check.PROGRAM, text, f"apt-get install {' '.join(NETWORK_TOOL_PACKAGES[tool] for tool in missing)}"
        )
    if uses_networks and ENCRYPTION_TOOL in facts.missing:
        text = f"network traffic on this node is not encrypted: the program {ENCRYPTION_TOOL} is missing"
        remedy = f"apt-get install {NETWORK_TOOL_PACKAGES[ENCRYPTION_TOOL]} && {RESTART_COMMAND}"
        yield Finding(Check.PROGRAM, text, remedy, node, on=node, is_suggestion=True)
    for setting in facts.settings:
        if REPORTABLE_SETTING_PATTERN.fullmatch(setting.name) and setting.wanted.isdecimal():
            text = f"{setting.name} is {setting.value}, so packets between containers are dropped"
            yield make_finding(Check.KERNEL_SETTING, text, f"sysctl -w {setting.name}={setting.wanted}")
    if facts.open_overlay_ports:
        text = (
            f"any machine that can send to UDP port {', '.join(map(str, facts.open_overlay_ports))} can reach this "
            "node's containers, because the node could not install its nftables filter; the daemon's log has the reason"
        )
        remedy = "apt-get install nftables" if "nft" in facts.missing else f"nft --version; {RESTART_COMMAND}"
        yield make_finding(Check.OVERLAY_FILTER, text, remedy)
    if facts.has_lost_engine_rules:
        text = (
            "the Docker Engine has lost its firewall rules, as after a restart of the nftables service. The node keeps "
            "its tasks connected, but the engine may fail to create networks or open mode=host ports, and containers on "
            "networks outside the cluster cannot connect outward. Restarting the engine also restarts its containers"
        )
        yield make_finding(Check.RUNTIME, text, "systemctl restart docker")
    if facts.outdated_programs:
        text = f"a package upgrade has replaced code that is still in use by {format_list(facts.outdated_programs)}"
        yield Finding(Check.PROGRAM, text, f"swarm node reboot {quote_for_shell(node)}", node, is_suggestion=True)


def _describe_full_table(table: KernelTable, pid: int) -> tuple[str, str]:
    description = _KERNEL_TABLE_DESCRIPTIONS[KernelTableName(table.name)]
    text = f"{table.used:,} of {table.limit:,} {description.name} are in use; at the limit, {description.then}"
    return text, description.remedy.format(2 * table.limit, pid=pid)
