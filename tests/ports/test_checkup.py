"""Tests the host measurements for `swarm doctor`, on this host and on simulated ones."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import pytest
import trio

import swarm
from swarm.model.addresses.published_ports import MESH_DEVICE_NAME
from swarm.model.ids import NodeNumber
from swarm.plan.doctor.facts import KernelSetting, KernelTable, KernelTableName
from swarm.ports.network.arp import probe_gateways
from swarm.ports.network.free_ports import free_port
from swarm.ports.network.pings import probe_packet_sizes, probe_tcp_port
from swarm.ports.system.checkup import collect_machine_facts, read_installed_version
from swarm.ports.system.kernel_tables import (
    find_misconfigured_sysctls,
    has_routing_mesh_device,
    list_joined_networks,
    read_kernel_tables,
)
from tests.lab.network import new_space

RANGE = "32768\t32867\n"
"""An ephemeral port range of 100 ports."""


def proc(root: Path, files: Mapping[str, str]) -> Path:
    """Write the files under `root` to imitate /proc, and return `root`."""
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


def test_host_check_measures_this_host_and_leaves_no_files(tmp_path: Path) -> None:
    facts = collect_machine_facts(tmp_path)
    assert facts.disk_problem == "" and facts.flush_s > 0 and facts.size_bytes > facts.free_bytes > 0
    assert {table.name for table in facts.tables} >= {
        KernelTableName.FILES,
        KernelTableName.PROCESSES,
        KernelTableName.DAEMON_FILES,
    }
    assert [*tmp_path.iterdir()] == []


def test_installed_version_is_read_from_disk(tmp_path: Path) -> None:
    assert collect_machine_facts(tmp_path).installed_version == swarm.__version__
    package_init = tmp_path / "__init__.py"
    assert read_installed_version(package_init) == ""
    package_init.write_text(Path(swarm.__file__).read_text().replace(swarm.__version__, "99.0"))
    assert read_installed_version(package_init) == "99.0"


def test_unwritable_directory_is_reported_without_raising() -> None:
    assert collect_machine_facts(Path("/proc")).disk_problem


def test_kernel_table_usage_is_read_from_proc(tmp_path: Path) -> None:
    lines = [f"  {n}: 0100007F:{32768 + n:04X} 0200007F:0050 01 more\n" for n in range(90)]
    lines += ["  90: 00000000:8001 00000000:0000 0A a program that listens\n"]
    files = {
        "sys/net/netfilter/nf_conntrack_count": "7\n",
        "sys/net/netfilter/nf_conntrack_max": "10\n",
        "net/stat/arp_cache": "entries  allocs\n0000000c 00000001\n0000000c 00000002\n",
        "net/arp": "IP address HW type Flags\n10.0.0.1 0x1 0x2\n10.127.2.254 0x1 0x6\n",
        "sys/net/ipv4/neigh/default/gc_thresh3": "1024\n",
        "sys/fs/file-nr": "100\t0\t200\n",
        "loadavg": "0.1 0.2 0.3 2/345 678\n",
        "sys/kernel/pid_max": "400\n",
        "sys/net/ipv4/ip_local_port_range": RANGE,
        "net/sockstat": "sockets: used 9\nTCP: inuse 50 orphan 0 tw 40 alloc 9 mem 0\nUDP: inuse 1 mem 0\n",
        "net/tcp": "the header\n" + "".join(lines),
    }
    found = {table.name: (table.used, table.limit) for table in read_kernel_tables(proc(tmp_path, files))}
    found.pop(KernelTableName.DAEMON_FILES)
    assert found == {
        KernelTableName.CONNECTIONS: (7, 10),
        KernelTableName.NEIGHBOURS: (11, 1024),
        KernelTableName.FILES: (100, 200),
        KernelTableName.PROCESSES: (345, 400),
        KernelTableName.CLIENT_PORTS: (90, 100),
    }


def test_connection_list_is_not_read_when_sockets_are_few(tmp_path: Path) -> None:
    counts = "TCP: inuse 5 orphan 0 tw 40 alloc 9 mem 0\n"
    root = proc(
        tmp_path, {"sys/net/ipv4/ip_local_port_range": RANGE, "net/sockstat": counts, "net/tcp": "no\nconnections"}
    )
    assert KernelTable(KernelTableName.CLIENT_PORTS, 0, 100) in read_kernel_tables(root)


def test_sysctls_are_checked_only_if_container_devices_exist(tmp_path: Path) -> None:
    files = {"sys/net/ipv4/ip_forward": "0\n", "sys/net/ipv4/conf/all/rp_filter": "1\n"}
    root = proc(tmp_path, files)
    assert find_misconfigured_sysctls(root) == () and not has_routing_mesh_device(root)
    proc(root, {f"sys/net/ipv4/conf/{MESH_DEVICE_NAME}/rp_filter": "0\n"})
    proc(root, {f"sys/net/ipv4/conf/{name}/rp_filter": "0\n" for name in ("swarm-7", "swarm4-7", "swarm6-12")})
    assert has_routing_mesh_device(root) and list_joined_networks(root) == (7, 12)
    assert find_misconfigured_sysctls(root) == (
        KernelSetting("net.ipv4.ip_forward", "0", "1"),
        KernelSetting(f"net.ipv4.conf.{MESH_DEVICE_NAME}.rp_filter", "1", "2"),
    )
    proc(root, {"sys/net/ipv4/ip_forward": "1\n", f"sys/net/ipv4/conf/{MESH_DEVICE_NAME}/rp_filter": "2\n"})
    assert find_misconfigured_sysctls(root) == ()


async def test_connection_probe_reports_failure_reason() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert await probe_tcp_port("127.0.0.1", server.getsockname()[1]) == ""
    assert await probe_tcp_port("127.0.0.1", free_port()) == "connection refused"


def probe_icmp_socket() -> str:
    with suppress(PermissionError), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP):
        return ""
    return "this user may not send ICMP packets"


@pytest.mark.needs(probe=probe_icmp_socket)
async def test_echo_requests_of_all_sizes_are_answered() -> None:
    answered = await probe_packet_sizes(["127.0.0.1", "127.0.0.2"], [64, 1370], echo_id=7)
    assert answered == {"127.0.0.1": 1370, "127.0.0.2": 1370}


@pytest.mark.needs("netns", "iptables", "sysctl")
def test_gateways_respond_despite_default_drop_firewall() -> None:
    with new_space() as one, new_space() as other:
        one.run("ip", "link", "add", "swarm-1", "type", "veth", "peer", "name", "swarm-1", "netns", other.name)
        for space, address in ((one, "10.64.1.1/16"), (other, "10.64.2.1/16")):
            space.run("ip", "address", "add", address, "dev", "swarm-1")
            space.run("ip", "link", "set", "swarm-1", "up")
        rules = "table ip closed { chain arrived { type filter hook input priority 0; policy drop; }; }"
        other.run("nft", "-f", "-", stdin=rules)
        with one.entered():
            assert trio.run(probe_gateways, 1, [NodeNumber(2), NodeNumber(3)]) == {2}
            assert trio.run(probe_gateways, 9, [NodeNumber(2)]) is None, "there is no such network"
