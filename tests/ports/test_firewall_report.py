"""Compares what the rules of a firewall are said to deny with what the kernel denies, and runs the suggested commands."""

from __future__ import annotations

import random
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from attrs import frozen

from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus
from swarm.plan.doctor.firewall_remedies import build_allow_commands, build_dns_commands
from swarm.plan.firewalls.denials import HostFirewalls
from swarm.plan.firewalls.facts import UNNAMED_PORTS, Denial, FirewallKind, InboundPort
from swarm.plan.firewalls.remedies import build_node_commands, build_port_commands
from swarm.ports.network.firewall_report import FIREWALL_SCRIPT
from tests.lab.network import Space, new_space
from tests.lab.trees import bootstrap, derive_tree

pytestmark = pytest.mark.needs("netns", "iptables-nft", "iptables-legacy", "nft", "unshare")

STRANGER, BANNED, BALANCER, NODE, STRANGER_6 = "198.18.0.8", "198.18.0.9", "198.18.0.20", "198.18.0.2", "2001:db8::8"
CLIENTS = (STRANGER, BANNED, BALANCER, NODE)
HTTP, HTTPS = WEB = InboundPort("tcp", 80), InboundPort("tcp", 443)
WEB_6 = InboundPort("tcp", 80, True), InboundPort("tcp", 443, True)
CLOUD_IMAGE = f"""# The rules of a provider's image, with a ban and a rule for the nodes.
*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:OUTPUT ACCEPT [463:49013]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p udp --sport 123 -j ACCEPT
-A INPUT -s {BANNED} -m comment --comment "not -j ACCEPT" -j DROP
-A INPUT -s {NODE} -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
"""
NFTABLES = f"""table inet filter {{
    set services {{ type inet_service; elements = {{ 22, 25 }} }}
    chain world {{ tcp dport @services accept; ip saddr {NODE} accept; }}
    chain input {{
        type filter hook input priority 0; policy drop;
        ct state vmap {{ established : accept, related : accept, invalid : drop }}
        meta l4proto {{ icmp, ipv6-icmp }} limit rate 100/second accept
        ip saddr {BANNED} drop
        iifname vmap {{ "lo" : accept, "eth0" : jump world }}
        %s
    }}
}}"""


@frozen
class Host:
    """A server that listens on ports 80 and 443, and its clients. `enter` gives its commands their own /etc."""

    server: Space
    clients: Space
    enter: tuple[str, ...]

    def run(self, *lines: str, stdin: str = "") -> str:
        return self.server.run(*self.enter, "sh", "-ec", "\n".join(lines), "sh", "80", "443", stdin=stdin)

    def find(self, ports: Iterable[InboundPort] = WEB) -> list[Denial]:
        return list(HostFirewalls(self.run(FIREWALL_SCRIPT)).find_denials(ports))

    def open_ports(self, denials: list[Denial]) -> None:
        for firewall in dict.fromkeys(it.firewall for it in denials):
            self.run(*build_port_commands(firewall, [it.port for it in denials if it.firewall == firewall]))

    def can_connect(self, client: str, port: int = 443) -> bool:
        with self.clients.entered():
            try:
                server = "2001:db8::1" if ":" in client else "198.18.0.1"
                socket.create_connection((server, port), 0.2, (client, 0)).close()
            except OSError:
                return False
        return True


@pytest.fixture
def wire() -> Iterator[tuple[Space, Space]]:
    with new_space() as server, new_space() as clients, ExitStack() as sockets:
        server.configure(
            f"link add eth0 type veth peer name eth0 netns {clients.name}",
            "addr add 198.18.0.1/24 dev eth0",
            "addr add 2001:db8::1/64 dev eth0 nodad",
            "link set eth0 up",
        )
        addresses = [f"addr add {client}/24 dev eth0" for client in CLIENTS]
        clients.configure(*addresses, f"addr add {STRANGER_6}/64 dev eth0 nodad", "link set eth0 up")
        with server.entered():
            for port in (80, 443):
                options = {"family": socket.AF_INET6, "dualstack_ipv6": True, "backlog": 4096}
                sockets.enter_context(socket.create_server(("::", port), **options))
        try:
            yield server, clients
        finally:
            server.kill_processes()


@pytest.fixture
def host(wire: tuple[Space, Space], tmp_path: Path) -> Host:
    for name in ("etc/iptables", "work"):
        (tmp_path / name).mkdir(parents=True)
    mount = f'mount -t overlay none -o lowerdir=/etc,upperdir={tmp_path}/etc,workdir={tmp_path}/work /etc && exec "$@"'
    return Host(*wire, ("unshare", "--mount", "sh", "-c", mount, "sh"))


@pytest.mark.parametrize("tool", ["iptables-nft", "iptables-legacy"])
@pytest.mark.parametrize("has_policy", [False, True], ids=["rule", "policy"])
def test_iptables_commands_last_beyond_a_reboot_and_keep_bans(host: Host, tool: str, has_policy: bool) -> None:
    rules = CLOUD_IMAGE
    if has_policy:
        rules = rules.replace(":INPUT ACCEPT", ":INPUT DROP").replace(
            "-A INPUT -j REJECT", "-A OUTPUT -d 1.2.3.4 -j REJECT"
        )
    boot = f"{tool}-restore </etc/iptables/rules.v4"
    host.run("cat >/etc/iptables/rules.v4", boot, stdin=rules)
    denials = host.find(WEB + WEB_6)
    assert [(it.port, it.admitted) for it in denials] == [(port, (f"{NODE}/32",)) for port in WEB]
    assert not host.can_connect(STRANGER)
    host.open_ports(denials)
    for _ in range(2):
        assert host.find() == []
        assert host.can_connect(STRANGER, 80) and host.can_connect(STRANGER) and not host.can_connect(BANNED)
        host.run(boot)


@pytest.mark.parametrize("last_rule", ["", "counter reject"])
def test_nftables_commands_open_both_families_and_keep_bans(host: Host, last_rule: str) -> None:
    host.run("nft -f -", stdin=NFTABLES % last_rule)
    denials = host.find(WEB + WEB_6)
    assert [it.port for it in denials] == [*WEB, *WEB_6]
    host.run(*build_node_commands(denials[0].firewall, [BALANCER]))
    assert host.can_connect(BALANCER) and not host.can_connect(STRANGER)
    assert host.find([HTTPS])[0].clients == (BALANCER,)
    host.open_ports(denials)
    assert host.find(WEB + WEB_6) == []
    assert host.can_connect(STRANGER) and host.can_connect(STRANGER_6) and not host.can_connect(BANNED)


def test_the_mark_of_the_routing_mesh_opens_the_ports_of_plain_processes(host: Host) -> None:
    marked = [
        InboundPort("tcp", 8000, is_marked=True, is_hidden=True),
        InboundPort("udp", 53, is_marked=True),
        InboundPort("udp", 53, True, is_marked=True),
    ]
    host.run("nft -f -", stdin=NFTABLES % "")
    assert [it.port for it in host.find(marked)] == marked
    host.open_ports(host.find(marked))
    assert [it.port for it in host.find([*marked, HTTP])] == [HTTP]


def test_opening_a_routed_port_for_the_proxies_does_not_let_clients_bypass_them(host: Host) -> None:
    routed = [InboundPort("tcp", 443, is_marked=True, is_hidden=True)]
    host.run("iptables -A INPUT -p tcp --dport 443 -j DROP")
    (denial,) = host.find(routed)
    host.open_ports([denial])
    assert host.find(routed) == []
    assert not host.can_connect(STRANGER)


@pytest.mark.parametrize(
    "command",
    [
        f"iptables -P INPUT DROP; iptables -A INPUT -s {BALANCER} -p tcp -m multiport --dports 80,443 -j ACCEPT",
        f"iptables -A INPUT ! -s {BALANCER} -p tcp --dport 443 -j DROP",
        f"iptables -N lb; iptables -A INPUT -p tcp --dport 443 -j lb; iptables -A lb -s {BALANCER} -j RETURN;"
        " iptables -A lb -j DROP",
        f"nft '{NFTABLES % 'ip saddr 198.18.0.16-198.18.0.21 tcp dport { 80, 443 } accept'}'",
        f"nft '{NFTABLES % f'ip saddr . tcp dport {{ {BALANCER} . 80, {BALANCER} . 443 }} accept'}'",
    ],
    ids=["accept", "negation", "return", "range", "concatenation"],
)
def test_a_firewall_that_admits_only_a_load_balancer_denies_nothing(host: Host, command: str) -> None:
    host.run(command)
    assert host.can_connect(BALANCER) and not host.can_connect(STRANGER)
    assert host.find() == []


def test_doctor_opens_nftables_to_the_nodes_and_to_name_lookups(host: Host) -> None:
    host.run("nft -f -", stdin=NFTABLES % "counter reject")
    firewalls = host.find(UNNAMED_PORTS)
    node = Node(NodeId("n"), status=NodeStatus(address=BALANCER))
    host.run(build_allow_commands("-p tcp --dport 443", [node], firewalls=firewalls), build_dns_commands(firewalls))
    assert host.can_connect(BALANCER) and not host.can_connect(STRANGER)
    assert 'iifname "swarm-*" udp dport 53 accept' in host.run("nft list ruleset")


def test_a_dormant_table_denies_nothing(host: Host) -> None:
    host.run("nft -f -", "nft 'add table inet filter { flags dormant; }'", stdin=NFTABLES % "")
    assert host.can_connect(STRANGER)
    assert host.find() == []


def test_an_open_inner_interface_admits_its_subnet(host: Host) -> None:
    host.server.configure(
        "link add eth1 type veth peer name end",
        "addr add 10.0.0.1/24 dev eth1",
        "link set eth1 up",
        f"route add default via {STRANGER}",
    )
    host.run("iptables -P INPUT DROP", "iptables -A INPUT -i eth1 -j ACCEPT")
    assert {it.admitted for it in host.find()} == {("10.0.0.0/24",)}
    host.run("iptables -R INPUT 1 -i eth1 -p tcp --dport 443 -j ACCEPT")
    assert [it.port for it in host.find()] == [HTTP]


CONDITIONS = {
    f"-s {NODE}": f"ip saddr {NODE}",
    "-s 198.18.0.16/28": "ip saddr 198.18.0.16/28",
    f"! -s {BALANCER}": f"ip saddr != {BALANCER}",
    "-p tcp --dport 443": "tcp dport 443",
    "-p tcp ! --dport 22": "tcp dport != 22",
    "-p tcp --dport 1:400": "tcp dport 1-400",
    "-p udp": "meta l4proto udp",
    "-i eth+": 'iifname "eth*"',
    "! -i eth0": 'iifname != "eth0"',
    "-d 198.18.0.1": "ip daddr 198.18.0.1",
    "-m conntrack --ctstate NEW": "ct state new",
    "-m conntrack --ctstate INVALID": "ct state invalid",
}
"""Conditions in the syntax of iptables and of nftables."""


def draw_firewall(draw: random.Random) -> tuple[str, str]:
    """Return random rules in both syntaxes."""
    policy, chains = draw.choice(["ACCEPT", "DROP", "DROP"]), ["INPUT", "one", "two"]
    iptables = ["*filter", f":INPUT {policy}", ":one -", ":two -"]
    nftables = ["flush ruleset", "table inet t", *(f"add chain inet t {name}" for name in chains[1:])]
    nftables.append(f"add chain inet t INPUT {{ type filter hook input priority 0; policy {policy.lower()}; }}")
    for index, chain in enumerate(chains):
        verdicts = {"-j ACCEPT": "accept", "-j DROP": "drop", "-j REJECT": "reject", "-j RETURN": "return"}
        for name in chains[index + 1 :]:
            verdicts |= {f"-j {name}": f"jump {name}", f"-g {name}": f"goto {name}"}
        for _ in range(draw.randrange(5)):
            drawn = draw.sample(list(CONDITIONS), draw.choice([0, 1, 1, 2, 2]))
            conditions = {text.removeprefix("! ")[:2]: text for text in drawn}.values()
            verdict = draw.choice(list(verdicts))
            iptables.append(" ".join(["-A", chain, *conditions, verdict]))
            nftables.append(" ".join(["add rule inet t", chain, *map(CONDITIONS.get, conditions), verdicts[verdict]]))
    return "\n".join([*iptables, "COMMIT", ""]), "\n".join([*nftables, ""])


def test_denials_agree_with_the_kernel(host: Host, seeds: Callable[..., Iterable[int]]) -> None:
    for seed in seeds(budget_s=10):
        for load, rules in zip(("iptables-nft-restore", "nft -f -"), draw_firewall(random.Random(seed)), strict=True):
            host.run("nft flush ruleset", load, stdin=rules)
            denials = host.find([HTTPS])
            if host.can_connect(STRANGER):
                assert denials == [], rules
            elif denials:
                assert denials[0].admitted or not any(map(host.can_connect, (NODE, BALANCER))), rules
                host.open_ports(denials)
                assert host.can_connect(STRANGER), rules
            else:
                assert f"{NODE} " in rules or BALANCER in rules or "/28" in rules, rules


FRONT_ENDS = {
    "ufw": (f"ufw allow 22/tcp; ufw deny from {BANNED}; ufw --force enable", "ufw reload"),
    "ufw-deny": ("ufw deny 80/tcp; ufw deny 443; ufw --force enable", "ufw reload"),
    "firewalld": ("start_firewalld", "firewall-cmd --reload"),
    "firewalld-zone": ("start_firewalld; firewall-cmd --set-default-zone=drop", "firewall-cmd --reload"),
    "firewalld-iptables": (
        "sed -i s/^FirewallBackend=.*/FirewallBackend=iptables/ /etc/firewalld/firewalld.conf; start_firewalld",
        "firewall-cmd --reload",
    ),
}
"""The commands that start each firewall, and the one that loads its saved rules."""
START_FIREWALLD = """start_firewalld() {
    mkdir -p /run/dbus; dbus-daemon --system; firewalld </dev/null >/dev/null 2>&1
    timeout 60 sh -c 'until firewall-cmd --state; do sleep 0.2; done'
}"""


@pytest.mark.lab
@pytest.mark.parametrize("name", FRONT_ENDS)
def test_commands_of_front_ends_last_beyond_a_reload(wire: tuple[Space, Space], tmp_path: Path, name: str) -> None:
    tree = derive_tree("firewalls", bootstrap(), "ufw firewalld nftables iproute2 procps")
    mounts = f"""cd {tmp_path}; mount -t tmpfs none .; cd {tmp_path}; mkdir upper work root
        mount -t overlay none -o lowerdir={tree},upperdir=upper,workdir=work root
        mount --rbind /dev root/dev; mount -t proc none root/proc
        exec chroot root sh -c 'sleep 600 >/dev/null 2>&1 & echo $!'"""
    pid = wire[0].run("unshare", "--mount", "sh", "-ec", mounts).strip()
    host = Host(*wire, ("nsenter", "--mount", "--root", "--wd", f"--target={pid}"))
    start, reload = FRONT_ENDS[name]
    host.run(START_FIREWALLD, start)
    denials = host.find(WEB + WEB_6)
    assert [(it.port, it.firewall.kind) for it in denials] == [
        (port, FirewallKind(name.partition("-")[0])) for port in WEB + WEB_6
    ]
    host.run(*build_node_commands(denials[0].firewall, [NODE]))
    assert host.can_connect(NODE) and not host.can_connect(STRANGER)
    assert {it.admitted for it in host.find()} == {(f"{NODE}/32",)}
    host.open_ports(denials)
    for _ in range(2):
        assert host.find(WEB + WEB_6) == []
        assert all(host.can_connect(client, port) for client in (STRANGER, STRANGER_6) for port in (80, 443))
        assert name != "ufw" or not host.can_connect(BANNED)
        host.run(reload)
