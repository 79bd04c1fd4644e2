"""Collects host facts for `swarm doctor`: disk measurements, and the values that `read_kernel_tables` reads."""

from __future__ import annotations

import os
import re
import socket
import time
from contextlib import suppress
from pathlib import Path

import swarm
from swarm.model.addresses.subnets import BRIDGE_NAME_PREFIX
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.doctor.host_findings import NETWORK_TOOL_PACKAGES, RESTIC_TOOL
from swarm.plan.networks.engine_rules import STAND_IN_TABLE
from swarm.ports.network.devices import read_devices
from swarm.ports.network.engine_net import has_engine
from swarm.ports.network.netlink import NFPROTO_INET, REPLY_TIMEOUT_S, has_table
from swarm.ports.network.overlay_filters import inspect_overlay_filters
from swarm.ports.network.sockets import open_datagram_socket
from swarm.ports.network.tools import find_tool
from swarm.ports.storage import disk
from swarm.ports.storage.paths import HELD_VERSION_FILE
from swarm.ports.storage.upgrade_backup import read_upgrade_backup_header
from swarm.ports.system.kernel_tables import (
    find_misconfigured_sysctls,
    has_routing_mesh_device,
    list_joined_networks,
    read_kernel_tables,
)
from swarm.ports.system.replaced_code import list_outdated_programs
from swarm.ports.system.restic_version import read_restic_version

FSYNC_SAMPLES = 5
"""The number of test writes used to measure fsync latency. The number is small so that the test does not delay the Raft
log, which is on the same disk.
"""
FSYNC_SAMPLE_BYTES = 4096
FSYNC_TEST_FILE = "doctor.try"
_VERSION_PATTERN = re.compile(r'^__version__ = "([^"]+)"', re.MULTILINE)


def collect_machine_facts(directory: Path) -> MachineFacts:
    """Collect facts about this host and the disk that holds the state directory. Blocks on disk I/O."""
    usage = os.statvfs(directory)
    flush_s, problem = 0.0, ""
    try:
        flush_s = _measure_fsync_s(directory / FSYNC_TEST_FILE)
    except OSError as error:
        problem = error.strerror or str(error)
    boot_id = ""
    with suppress(OSError):
        boot_id = disk.read_boot_id()
    open_overlay_ports, dropped_sources = inspect_overlay_filters()
    backup = read_upgrade_backup_header(directory)
    return MachineFacts(
        boot_id=boot_id,
        pid=os.getpid(),
        directory=str(directory),
        size_bytes=usage.f_blocks * usage.f_frsize,
        free_bytes=usage.f_bavail * usage.f_frsize,
        files=usage.f_files,
        free_files=usage.f_favail,
        flush_s=flush_s,
        disk_problem=problem,
        tables=read_kernel_tables(),
        settings=find_misconfigured_sysctls(),
        has_mesh=has_routing_mesh_device(),
        networks=list_joined_networks(),
        port_mtus=list_port_mtus(),
        missing=tuple(tool for tool in (*NETWORK_TOOL_PACKAGES, RESTIC_TOOL) if find_tool(tool) is None),
        has_engine=has_engine(os.environ),
        has_firewalld=has_table("firewalld", NFPROTO_INET),
        has_lost_engine_rules=has_table(STAND_IN_TABLE, NFPROTO_INET),
        open_overlay_ports=open_overlay_ports,
        dropped_sources=dropped_sources,
        outdated_programs=list_outdated_programs(),
        has_plain_backup=backup is not None and not backup.sealed,
        has_leftover_backup=backup is not None and not (directory / HELD_VERSION_FILE).exists(),
        has_watchdog=_has_watchdog(),
        load=os.getloadavg()[0] / (os.cpu_count() or 1),
        installed_version=read_installed_version(Path(swarm.__file__)),
        restic_version=read_restic_version(restic) if (restic := find_tool(RESTIC_TOOL)) else (),
    )


def list_port_mtus() -> tuple[tuple[int, int], ...]:
    """Return the distinct (network number, MTU) pairs of the ports of the cluster networks' bridges."""
    try:
        with open_datagram_socket(socket.AF_NETLINK, 0) as link:
            link.settimeout(REPLY_TIMEOUT_S)
            devices = read_devices(link).values()
    except OSError:
        return ()
    ports = {(device.bridge.removeprefix(BRIDGE_NAME_PREFIX), device.mtu) for device in devices}
    return tuple(sorted((int(number), mtu) for number, mtu in ports if number.isdecimal()))


def read_installed_version(package_init: Path) -> str:
    """Return the version that the package's `__init__.py` declares on disk, or "" if it cannot be read.

    It differs from `swarm.__version__` between an upgrade and the daemon's restart. The distribution's metadata is not
    used, because an editable installation does not keep it current.
    """
    try:
        match = _VERSION_PATTERN.search(package_init.read_text(encoding="utf-8", errors="replace"))
    except OSError:
        return ""
    return match[1] if match else ""


def _has_watchdog() -> bool:
    """Return True if one of this host's watchdog devices is active."""
    states = (path.read_text(errors="replace") for path in Path("/sys/class/watchdog").glob("*/state"))
    with suppress(OSError):
        return any(state.strip() == "active" for state in states)
    return False


def _measure_fsync_s(path: Path) -> float:
    """Return the median duration of a durable write, like those of the Raft log."""
    took = []
    descriptor = disk.open_append(str(path))
    try:
        for _ in range(FSYNC_SAMPLES):
            started_at = time.monotonic()
            os.write(descriptor, bytes(FSYNC_SAMPLE_BYTES))
            os.fdatasync(descriptor)
            took.append(time.monotonic() - started_at)
    finally:
        os.close(descriptor)
        os.unlink(path)
    return sorted(took)[FSYNC_SAMPLES // 2]
