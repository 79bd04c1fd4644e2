"""What a machine measures for `swarm doctor`, on this machine and on invented ones."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from swarm.model.addresses.published_ports import DEVICE
from swarm.model.ids import NodeNumber
from swarm.plan.doctor.facts import KernelSetting, KernelTable, TableName
from swarm.ports.network.arp import answering_gateways
from swarm.ports.network.free_ports import free_port
from swarm.ports.network.pings import largest_answered, why_no_connection
from swarm.ports.system.checkup import check_machine
from swarm.ports.system.kernel_tables import has_mesh, joined_networks, kernel_tables, wrong_settings
from tests.ports.spaces import new_space

RANGE = "32768\t32867\n"
"""A hundred ports for clients."""


def proc(root: Path, files: Mapping[str, str]) -> Path:
    """A directory like /proc with these files."""
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


def test_this_machine_is_measured_and_nothing_is_left(tmp_path: Path) -> None:
    facts = check_machine(tmp_path)
    assert facts.disk_problem == "" and facts.flush_s > 0 and facts.size_bytes > facts.free_bytes > 0
    assert {table.name for table in facts.tables} >= {TableName.FILES, TableName.PROCESSES, TableName.DAEMON_FILES}
    assert [*tmp_path.iterdir()] == []


def test_a_directory_that_takes_no_writes_is_a_fact_and_no_error() -> None:
    assert check_machine(Path("/proc")).disk_problem


def test_the_tables_of_a_busy_machine(tmp_path: Path) -> None:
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
    found = {table.name: (table.used, table.limit) for table in kernel_tables(proc(tmp_path, files))}
    found.pop(TableName.DAEMON_FILES)
    assert found == {
        TableName.CONNECTIONS: (7, 10),
        TableName.NEIGHBOURS: (11, 1024),
        TableName.FILES: (100, 200),
        TableName.PROCESSES: (345, 400),
        TableName.CLIENT_PORTS: (90, 100),
    }


def test_the_list_of_connections_is_not_read_while_there_are_few(tmp_path: Path) -> None:
    counts = "TCP: inuse 5 orphan 0 tw 40 alloc 9 mem 0\n"
    root = proc(
        tmp_path, {"sys/net/ipv4/ip_local_port_range": RANGE, "net/sockstat": counts, "net/tcp": "no\nconnections"}
    )
    assert KernelTable(TableName.CLIENT_PORTS, 0, 100) in kernel_tables(root)


def test_settings_matter_where_there_are_devices_for_containers(tmp_path: Path) -> None:
    files = {"sys/net/ipv4/ip_forward": "0\n", "sys/net/ipv4/conf/all/rp_filter": "1\n"}
    root = proc(tmp_path, files)
    assert wrong_settings(root) == () and not has_mesh(root)
    proc(root, {f"sys/net/ipv4/conf/{DEVICE}/rp_filter": "0\n"})
    proc(root, {f"sys/net/ipv4/conf/{name}/rp_filter": "0\n" for name in ("swarm-7", "swarm4-7", "swarm6-12")})
    assert has_mesh(root) and joined_networks(root) == (7, 12)
    assert wrong_settings(root) == (
        KernelSetting("net.ipv4.ip_forward", "0", "1"),
        KernelSetting(f"net.ipv4.conf.{DEVICE}.rp_filter", "1", "2"),
    )
    proc(root, {"sys/net/ipv4/ip_forward": "1\n", f"sys/net/ipv4/conf/{DEVICE}/rp_filter": "2\n"})
    assert wrong_settings(root) == ()


async def test_a_port_accepts_connections_or_says_why_not() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert await why_no_connection("127.0.0.1", server.getsockname()[1]) == ""
    assert await why_no_connection("127.0.0.1", free_port()) == "connection refused"


def probe_icmp_socket() -> str:
    with suppress(PermissionError), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP):
        return ""
    return "this user may not send ICMP packets"


@pytest.mark.needs(probe=probe_icmp_socket)
async def test_echo_requests_of_all_sizes_are_answered() -> None:
    answered = await largest_answered(["127.0.0.1", "127.0.0.2"], [64, 1370], mark=7)
    assert answered == {"127.0.0.1": 1370, "127.0.0.2": 1370}


@pytest.mark.needs("netns", "iptables", "sysctl")
def test_gateways_answer_on_a_network_whatever_the_firewalls_drop() -> None:
    with new_space() as one, new_space() as other:
        one.run("ip", "link", "add", "swarm-1", "type", "veth", "peer", "name", "swarm-1", "netns", other.name)
        for space, address in ((one, "10.64.1.1/16"), (other, "10.64.2.1/16")):
            space.run("ip", "address", "add", address, "dev", "swarm-1")
            space.run("ip", "link", "set", "swarm-1", "up")
        rules = "table ip closed { chain arrived { type filter hook input priority 0; policy drop; }; }"
        other.run("nft", "-f", "-", stdin=rules)
        with one.entered():
            assert trio.run(answering_gateways, 1, [NodeNumber(2), NodeNumber(3)]) == {2}
            assert trio.run(answering_gateways, 9, [NodeNumber(2)]) is None, "there is no such network"
