"""Tests that parsers of command and kernel output raise only the errors that their callers expect, whatever the input."""

from __future__ import annotations

import subprocess
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import pytest

from swarm.model.ids import NodeNumber
from swarm.ports.network import machine_net, netlink, tools
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports import machine_settings, mesh_links, system_plane
from swarm.ports.published_ports.data_plane import MeshTopology
from swarm.ports.published_ports.mesh_firewalls import MeshFirewalls
from swarm.ports.published_ports.reservations import HostPortReservations
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, own_usage, processes
from swarm.ports.system.kernel_tables import read_kernel_tables
from swarm.ports.system.pid_capacity import PidCapacity
from swarm.ports.wireguard import WireGuard

TEXTS = (
    b"",
    b"\n\n \n",
    b"\xff\xfe\x00",
    b"command not found\n",
    b'[{"ifname":"a","linkinfo":{"info_data":{"id":5fan-map ,"link":"b"}}}]',
    b'[{"priority":1,"src":"all"',
    b"null",
    b"[7]",
    b'"text"',
    b'{"nftables":{}}',
    b'{"nftables":[{"map":{"elem":[["a",{"concat":5}]]}}]}',
    b'[{"priority":"x","table":[],"dst":{},"mac":null,"thresh3":"many"}]',
    b"table\nswarm-wg0\nswarm-wg0 a b\nswarm-wg0 a b c d e f g\n:INPUT\n-A\n",
    b"Iface\nx y z\neth0 zz 1 2 3 4 5 6\n",
    b"a b c d e f\n" * 3,
)
PLACE = MeshTopology(NodeNumber(1), {NodeNumber(1): "198.18.0.1", NodeNumber(2): "198.18.0.2"})

COMMANDS: dict[str, Callable[[], Awaitable[object]]] = {
    "routes": NetworkDevices().list_routes,
    "IPv6 routes": lambda: NetworkDevices().list_routes(is_ipv6=True),
    "way": lambda: NetworkDevices().get_route_device("198.18.0.2"),
    "source": lambda: NetworkDevices().get_route_source("198.18.0.2"),
    "neighbours": NetworkDevices().get_neighbor_limit,
    "own addresses": NetworkDevices().list_local_ranges,
    "mesh": lambda: mesh_links.are_routes_intact(PLACE),
    "settings": machine_settings.read_originally_disabled_settings,
    "former tasks": system_plane._read_current_destinations,
    "tunnels": WireGuard().inspect,
    "tunnels' firewall": WireGuard().open_firewall,
    "firewalls": lambda: MeshFirewalls().admit(frozenset({"tcp . 80"})),
}


@pytest.mark.parametrize("printed", TEXTS)
@pytest.mark.parametrize("name", COMMANDS)
async def test_malformed_command_output_raises_only_link_error(
    name: str, printed: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def start(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
        return subprocess.CompletedProcess(command, 0, printed, b"")

    monkeypatch.setattr(tools, "start_tool", start)
    monkeypatch.setattr("shutil.which", lambda name, path: name)
    monkeypatch.setattr(netlink, "has_table", lambda name, family=0: True)
    with suppress(LinkError):
        await COMMANDS[name]()


@pytest.mark.parametrize("text", TEXTS)
def test_malformed_kernel_files_are_tolerated(text: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("loadavg", "net/stat/arp_cache", "net/arp", "net/sockstat", "net/tcp", "sys/fs/file-nr", "7/status"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(text)
    ranges = tmp_path / "sys/net/ipv4/ip_local_port_range"
    ranges.parent.mkdir(parents=True)
    for found in (text, b"1 2\n"):
        ranges.write_bytes(found)
        assert all(table.limit > 0 for table in read_kernel_tables(tmp_path))
    assert PidCapacity(proc=str(tmp_path)).describe_shortage() == ""

    def read(path: str) -> bytes:
        return text

    for module in (disk, machine_net, processes):
        monkeypatch.setattr(module, "read_bytes", read)
    monkeypatch.setattr("swarm.ports.network.links.read_bytes", read)
    monkeypatch.setattr(own_usage, "_read_text_or_empty", lambda path: text.decode("utf-8", "replace"))
    assert not NetworkDevices().has_capabilities()
    assert not machine_net.has_ipv6()
    assert isinstance(cgroups.read_hierarchies(), tuple)
    assert processes.measure_memory([], 0) == 0 == processes._sum_size_fields(7, "status", (b"VmSwap",))
    assert processes.stat(7) is None
    assert own_usage.measure_own_usage(tmp_path).started_at == 0.0
    assert isinstance(HostPortReservations().reserve({("udp", 53)}), dict)
    with suppress(LinkError):
        machine_net.host_uses_subnet(system_plane.MESH_SUBNET, "swarm-")


async def test_truncated_netlink_message_raises_link_error() -> None:
    class Cut:
        def __enter__(self) -> Cut:
            return self

        def __exit__(self, *error: object) -> None:
            """Do nothing, because nothing is open."""

        def send(self, data: bytes) -> None:
            """Ignore the request."""

        def recv(self, size: int) -> bytes:
            return bytes([20, 0, 0, 0, 20, 0, 0, 0, *bytes(8), 2, 0, 0, 0])

    with pytest.raises(LinkError, match="cannot parse the kernel's reply"):
        await NetworkDevices(open_socket=lambda family, protocol: cast(Any, Cut())).list_devices()
