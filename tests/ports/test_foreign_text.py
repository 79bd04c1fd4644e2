"""What other programs and the kernel print may be anything: no reader fails in another way than its callers expect."""

from __future__ import annotations

import subprocess
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import pytest

from swarm.model.ids import NodeNumber
from swarm.ports.network import machine_net, netlink, tools
from swarm.ports.network.links import Devices
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports import machine_settings, mesh_links, system_plane
from swarm.ports.published_ports.data_plane import MeshPlace
from swarm.ports.published_ports.mesh_firewalls import MeshFirewalls
from swarm.ports.published_ports.reservations import Reservations
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, own_usage, processes
from swarm.ports.system.kernel_tables import kernel_tables
from swarm.ports.system.pid_capacity import ProcessRoom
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
PLACE = MeshPlace(NodeNumber(1), {NodeNumber(1): "198.18.0.1", NodeNumber(2): "198.18.0.2"})

COMMANDS: dict[str, Callable[[], Awaitable[object]]] = {
    "routes": Devices().routes,
    "IPv6 routes": lambda: Devices().routes(is_ipv6=True),
    "way": lambda: Devices().device_towards("198.18.0.2"),
    "source": lambda: Devices().source_towards("198.18.0.2"),
    "neighbours": Devices().neighbours_max,
    "own addresses": Devices().local_ranges,
    "mesh": lambda: mesh_links.has_ways(PLACE),
    "settings": machine_settings.found_off,
    "former tasks": system_plane._present_tasks,
    "tunnels": WireGuard().inspect,
    "tunnels' firewall": WireGuard().admit,
    "firewalls": lambda: MeshFirewalls().admit(frozenset({"tcp . 80"})),
}


@pytest.mark.parametrize("printed", TEXTS)
@pytest.mark.parametrize("name", COMMANDS)
async def test_the_output_of_a_command(name: str, printed: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    async def start(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
        return subprocess.CompletedProcess(command, 0, printed, b"")

    monkeypatch.setattr(tools, "start_tool", start)
    monkeypatch.setattr("shutil.which", lambda name, path: name)
    monkeypatch.setattr(netlink, "has_table", lambda name, family=0: True)
    with suppress(LinkError):
        await COMMANDS[name]()


@pytest.mark.parametrize("text", TEXTS)
def test_a_file_of_the_kernel(text: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("loadavg", "net/stat/arp_cache", "net/arp", "net/sockstat", "net/tcp", "sys/fs/file-nr", "7/status"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(text)
    ranges = tmp_path / "sys/net/ipv4/ip_local_port_range"
    ranges.parent.mkdir(parents=True)
    for found in (text, b"1 2\n"):
        ranges.write_bytes(found)
        assert all(table.limit > 0 for table in kernel_tables(tmp_path))
    assert ProcessRoom(proc=str(tmp_path)).shortage() == ""

    def read(path: str) -> bytes:
        return text

    for module in (disk, machine_net, processes):
        monkeypatch.setattr(module, "read_bytes", read)
    monkeypatch.setattr("swarm.ports.network.links.read_bytes", read)
    monkeypatch.setattr(own_usage, "_read", lambda path: text.decode("utf-8", "replace"))
    assert not Devices().may_change()
    assert not machine_net.has_ipv6()
    assert isinstance(cgroups.hierarchies(), tuple)
    assert processes.memory_of([], 0) == 0 == processes._sizes(7, "status", (b"VmSwap",))
    assert processes.stat(7) is None
    assert own_usage.usage_of(tmp_path).started_at == 0.0
    assert isinstance(Reservations().keep({("udp", 53)}), dict)
    with suppress(LinkError):
        machine_net.uses_range(system_plane.NODES, "swarm-")


async def test_half_a_message_of_the_kernel() -> None:
    class Cut:
        def __enter__(self) -> Cut:
            return self

        def __exit__(self, *error: object) -> None:
            """Nothing is open."""

        def send(self, data: bytes) -> None:
            """Any request."""

        def recv(self, size: int) -> bytes:
            return bytes([20, 0, 0, 0, 20, 0, 0, 0, *bytes(8), 2, 0, 0, 0])

    with pytest.raises(LinkError, match="what the kernel says cannot be read"):
        await Devices(open_socket=lambda family, protocol: cast(Any, Cut())).devices()
