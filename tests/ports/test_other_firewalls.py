"""Tests published ports alongside common host firewalls, from an allowed client and from a banned one."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from attrs import frozen

from swarm.ports.published_ports.other_firewalls import CALLS_PER_LEGACY_REREAD
from swarm.testing.daemons import wait_until
from tests.lab.network import Space, new_space
from tests.ports.scenarios import run_scenario

pytestmark = pytest.mark.needs("netns", "iptables", "sysctl")

PAGE = Path(__file__).parents[2] / "docs/install.md"
SERVE = """
import socket, threading
servers = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in (80, 8000)]
print("ready", flush=True)
def serve(server):
    while True:
        server.accept()[0].close()
for server in servers:
    threading.Thread(target=serve, args=[server]).start()
"""
ASK = """
import socket, sys
for way in sys.argv[1:]:
    client, host, port = way.split(",")
    try:
        socket.create_connection((host, int(port)), 0.5, (client, 0)).close()
    except OSError:
        continue
    print(client, port)
"""
LEAD = """
content = {}
for port, target in ((80, 80), (81, 8000)):
    key = f"tcp . {port}"
    content |= {(NftMap.PORTS, key): "goto pick-1", (NftMap.TASKS, f"{key} . 0x420000"): f"10.127.1.1 . {target}"}
await plane.set_up(PLACE, content)
"""
SERVER, CLIENT, BANNED = "198.18.0.1", "198.18.0.8", "198.18.0.9"
SERVER_6, CLIENT_6, BANNED_6 = "2001:db8::1", "2001:db8::8", "2001:db8::9"


HOSTS = {CLIENT: SERVER, BANNED: SERVER, CLIENT_6: SERVER_6, BANNED_6: SERVER_6}
ALL = {(client, port) for client in HOSTS for port in ("80", "81") if port == "80" or ":" not in client}
"""All pairs of client and port, except IPv6 port 81, which the relay serves and these tests do not cover."""
ALLOWED = {(client, port) for client, port in ALL if client not in (BANNED, BANNED_6)}


@frozen
class Firewall:
    """A host firewall: its base rules, and the command prefix that bans a single client."""

    rules: str
    """The base rules, in `iptables-restore` format."""
    ban: str
    kind: str = "nft"
    """The iptables backend."""


OPEN = "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n-A INPUT -p {icmp} -j ACCEPT\n"
FIREWALLS = {
    "a policy": Firewall(f":INPUT DROP\n:FORWARD DROP\n{OPEN}", "-A INPUT"),
    "a policy, with the older iptables": Firewall(f":INPUT DROP\n:FORWARD DROP\n{OPEN}", "-A INPUT", "legacy"),
    "a last rule": Firewall(f":INPUT ACCEPT\n{OPEN}-A INPUT -j REJECT\n", "-I INPUT 2"),
    "a chain of its own": Firewall(
        f":INPUT ACCEPT\n:own -\n-A INPUT -j own\n{OPEN.replace('INPUT', 'own')}-A own -j LOG\n-A own -j DROP\n",
        "-I own 2",
    ),
    "nobody": Firewall(f":INPUT ACCEPT\n{OPEN}", "-A INPUT"),
}
"""The firewalls to test, keyed by what rejects packets in each."""


@pytest.fixture
def wired() -> Iterator[tuple[Space, Space]]:
    """A server host with a process listening on ports 80 and 8000, and a host with two clients."""
    with new_space() as server, new_space() as clients:
        ends = ("wire", "netns", server.name, "type", "veth", "peer", "wire", "netns", clients.name)
        subprocess.run(["ip", "link", "add", *ends], check=True)
        for space, addresses in ((server, (SERVER, SERVER_6)), (clients, (CLIENT, BANNED, CLIENT_6, BANNED_6))):
            for address in addresses:
                more = (f"{address}/64", "nodad") if ":" in address else (f"{address}/24",)
                space.run("ip", "addr", "add", more[0], "dev", "wire", *more[1:])
            space.run("ip", "link", "set", "wire", "up")
        command = [*server.inside, sys.executable, "-c", SERVE]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None and process.stdout.readline() == b"ready\n"
            # A new link's IPv6 addresses become usable only shortly after it comes up.
            wait_until(
                lambda: {(client, "80") for client in HOSTS} <= find_reachable_ports(clients),
                "all clients are answered",
            )
            yield server, clients
            process.kill()


def find_reachable_ports(clients: Space) -> set[tuple[str, str]]:
    """Return the pairs of client address and port for which a connection succeeds."""
    lines = clients.run(sys.executable, "-c", ASK, *(f"{client},{HOSTS[client]},{port}" for client, port in ALL))
    return {(client, port) for client, port in map(str.split, lines.splitlines())}


def list_rules(space: Space, kind: str) -> list[str]:
    """Return the iptables rules for both IPv4 and IPv6."""
    saved = "".join(space.run(f"{tool}-{kind}-save") for tool in ("iptables", "ip6tables"))
    return [line for line in saved.splitlines() if line.startswith("-A")]


def needs_backend(kind: str) -> pytest.MarkDecorator:
    return pytest.mark.needs(f"iptables-{kind}", f"ip6tables-{kind}")


@pytest.mark.parametrize("what", [pytest.param(what, marks=needs_backend(FIREWALLS[what].kind)) for what in FIREWALLS])
def test_published_ports_bypass_default_deny_but_not_client_bans(wired: tuple[Space, Space], what: str) -> None:
    server, clients = wired
    firewall = FIREWALLS[what]
    tools = {f"iptables-{firewall.kind}": ("icmp", BANNED), f"ip6tables-{firewall.kind}": ("icmpv6", BANNED_6)}
    for tool, (icmp, _) in tools.items():
        server.run(f"{tool}-restore", stdin=f"*filter\n{firewall.rules.format(icmp=icmp)}COMMIT\n")
    before = list_rules(server, firewall.kind)
    run_scenario(server, LEAD)
    assert find_reachable_ports(clients) == ALL
    for tool, (_, banned) in tools.items():
        server.run(tool, *firewall.ban.split(), "-s", banned, "-j", "DROP")
    run_scenario(server, LEAD)
    assert find_reachable_ports(clients) == ALLOWED
    for tool, (_, banned) in tools.items():
        chain = firewall.ban.split()[1]
        server.run(tool, "-D", chain, "-s", banned, "-j", "DROP")
    run_scenario(server, "await plane.tear_down()")
    assert list_rules(server, firewall.kind) == before


@pytest.mark.parametrize("kind", [pytest.param(kind, marks=needs_backend(kind)) for kind in ("nft", "legacy")])
def test_running_node_adapts_to_firewall_rules_added_later(wired: tuple[Space, Space], kind: str) -> None:
    server, clients = wired
    tool = f"iptables-{kind}"
    looks = (
        1 if kind == "nft" else CALLS_PER_LEGACY_REREAD
    )  # The kernel notifies only about changes made through the nft backend.
    run_scenario(
        server,
        f"""{LEAD}
for change in ("-P INPUT DROP", "-A INPUT -s {BANNED} -j DROP"):
    run("{tool} " + change)
    for _ in range({looks}):
        assert await plane.is_intact()
""",
    )
    assert {client for client, _ in find_reachable_ports(clients)} == {CLIENT, CLIENT_6, BANNED_6}


def test_documented_nft_rules_allow_published_ports(wired: tuple[Space, Space]) -> None:
    server, clients = wired
    (block,) = re.findall(r"# swarm.nft\n(chain input \{.*?)```", PAGE.read_text(), re.DOTALL)
    for hook in ("input", "forward"):
        block = block.replace(f"chain {hook} {{", f"chain {hook} {{\ntype filter hook {hook} priority 0; policy drop;")
    server.run("nft", "-f", "-", stdin=f"table inet own {{\n{block}\n}}\n")
    run_scenario(server, LEAD)
    assert find_reachable_ports(clients) == ALL


def test_documented_nft_rules_restrict_port_to_allowed_clients(wired: tuple[Space, Space]) -> None:
    server, clients = wired
    (block,) = re.findall(r"# clients.nft\n(.*?)```", PAGE.read_text(), re.DOTALL)
    block = block.replace("eth0", "wire").replace("10.0.0.9", BANNED).replace("8080", "80").replace("10.0.0.0", SERVER)
    run_scenario(server, LEAD)
    server.run("nft", "-f", "-", stdin=block)
    assert find_reachable_ports(clients) == ALL - {(BANNED, "80"), (BANNED, "81")}
    server.run("nft", "-f", "-", stdin=block.replace("/24", "/32").replace("/64", "/128"))
    assert find_reachable_ports(clients) == {(CLIENT, "81")}, "these may use all ports but the limited one"


ENGINE = """
table ip docker-bridges {
  map ways { type ifname : verdict; elements = { "bridge0" : jump in0 }; }
  chain in0 { ct state established,related accept; iifname "bridge0" accept; drop; }
  chain filter-FORWARD { type filter hook forward priority filter; policy accept; oifname vmap @ways; }
  chain nat-PREROUTING { type nat hook prerouting priority dstnat; }
}
"""
"""The rules that Docker Engine 29 and later creates with `"firewall-backend": "nftables"`."""


def test_published_ports_reach_containers_with_engine_nftables_backend(wired: tuple[Space, Space]) -> None:
    server, clients = wired
    with new_space() as container:
        ends = ("wire0", "netns", server.name, "type", "veth", "peer", "eth0", "netns", container.name)
        subprocess.run(["ip", "link", "add", *ends], check=True)
        server.run("ip", "link", "add", "bridge0", "type", "bridge")
        server.run("ip", "link", "set", "wire0", "master", "bridge0", "up")
        server.run("ip", "link", "set", "bridge0", "up")
        server.run("ip", "addr", "add", "172.17.0.1/16", "dev", "bridge0")
        container.run("ip", "addr", "add", "172.17.0.2/16", "dev", "eth0")
        container.run("ip", "link", "set", "eth0", "up")
        container.run("ip", "route", "add", "default", "via", "172.17.0.1")
        server.run("nft", "-f", "-", stdin=ENGINE)
        before = server.run("nft", "list", "table", "ip", "docker-bridges")
        command = [*container.inside, sys.executable, "-c", SERVE]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None and process.stdout.readline() == b"ready\n"
            run_scenario(server, LEAD.replace("10.127.1.1", "172.17.0.2"))
            found = find_reachable_ports(clients)
            run_scenario(server, LEAD.replace("10.127.1.1", "172.17.0.2"))
            again = server.run("nft", "list", "table", "ip", "docker-bridges")
            process.kill()
        assert found == ALL
        assert again.count("published ports of swarm") == 1
        run_scenario(server, "await plane.tear_down()")
        assert server.run("nft", "list", "table", "ip", "docker-bridges") == before


def test_engine_that_restarts_with_nftables_is_noticed_at_once(wired: tuple[Space, Space]) -> None:
    """A starting engine empties its table, and so drops new connections to the containers that have kept running."""
    server, _ = wired
    server.run("nft", "-f", "-", stdin=ENGINE)
    scenario = """
async def wait_for_news(command, timeout_s):
    with trio.move_on_after(timeout_s) as waited:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(plane.wait_for_removal)
            await trio.sleep(0.2)
            run(command)
    return not waited.cancelled_caught

assert not await wait_for_news("nft flush chain ip docker-bridges in0", 1), "the engine often rewrites its other chains"
assert await wait_for_news("nft flush table ip docker-bridges", 10)
assert await plane.is_intact()
"""
    run_scenario(server, LEAD + scenario)
    assert "published ports of swarm" in server.run("nft", "list", "table", "ip", "docker-bridges")
