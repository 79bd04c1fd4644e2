"""Tests the routing mesh's support code in a network namespace: conntrack flows, the flow guard, rule notifications,
and port reservations.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator

import pytest
import trio

from swarm.model.specs import Port
from swarm.model.states import PublishMode
from swarm.plan.published_ports.stale_flows import FlowTarget
from swarm.ports.network import netlink
from swarm.ports.network.netlink import NetlinkMessage
from swarm.ports.published_ports.flow_guard import GUARD_TABLE, FlowGuard
from swarm.ports.published_ports.flows import delete_conntrack_flows
from swarm.ports.published_ports.port_probe import is_port_taken
from swarm.ports.published_ports.reservations import HostPortReservations
from swarm.ports.published_ports.table_watcher import NftTableWatcher
from tests.lab.network import Space, new_space

pytestmark = pytest.mark.needs("netns", "iptables", "sysctl")

TRANSLATED = "198.18.0.1"
"""An address that the `LEAD` rules translate to ports on loopback."""
LEAD = """
table ip lead { chain out { type nat hook output priority -100
  ip daddr 198.18.0.1 tcp dport 80 dnat to 127.0.0.1:8000
  ip daddr 198.18.0.1 udp dport 53 dnat to 127.0.0.1:5300
  ip daddr 198.18.0.1 udp dport 54 dnat to 127.0.0.1:5400
}; }
"""


@pytest.fixture
def space() -> Iterator[Space]:
    with new_space() as made:
        made.run("ip", "addr", "add", "198.18.0.2/24", "dev", "lo")
        yield made


def open_udp_flows(*ports: int) -> list[socket.socket]:
    """Send a datagram to each of these ports on `TRANSLATED`, so that conntrack records the flows. Return the sockets."""
    senders = []
    for port in ports:
        sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        sender.connect((TRANSLATED, port))
        sender.send(b"x")
        senders.append(sender)
    return senders


def close(*sockets: socket.socket) -> None:
    for each in sockets:
        each.close()


def test_udp_flow_of_removed_task_is_rerouted(space: Space) -> None:
    space.run("nft", "-f", "-", stdin=LEAD)
    with space.entered():
        former, other, next_one = (socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(3))
        former.bind(("127.0.0.1", 5300))
        other.bind(("127.0.0.1", 5400))
        next_one.bind(("127.0.0.1", 5301))
        senders = open_udp_flows(53, 54)
        space.run("nft", "flush chain ip lead out; add rule ip lead out udp dport 53 dnat to 127.0.0.1:5301")
        assert delete_conntrack_flows({FlowTarget("127.0.0.1", 5300)}) == 1
        for sender in senders:
            sender.send(b"again")
        next_one.settimeout(60)
        assert next_one.recv(9) == b"again"
        assert (other.recv(9), other.recv(9)) == (b"x", b"again")
        assert delete_conntrack_flows({FlowTarget("127.0.0.1")}) == 2, (
            "without a port all flows to the address are forgotten"
        )
        assert delete_conntrack_flows({FlowTarget("127.0.0.1"), FlowTarget("::1", 53)}) == 0
        close(former, other, next_one, *senders)


def test_unanswered_tcp_connection_is_rerouted_to_another_task(space: Space) -> None:
    space.run("nft", "-f", "-", stdin=LEAD)
    with (
        space.entered(),
        socket.create_server(("127.0.0.1", 8000)) as former,
        socket.create_server(("127.0.0.1", 8001)) as next_one,
        socket.create_connection((TRANSLATED, 80), timeout=60) as earlier,
        former.accept()[0] as accepted,
        socket.socket() as client,
    ):
        gone = "add table ip gone; add chain ip gone in { type filter hook input priority 0; }"
        space.run("nft", f"{gone}; add rule ip gone in tcp dport 8000 ct state new drop")
        client.setblocking(False)
        assert client.connect_ex((TRANSLATED, 80)) == errno.EINPROGRESS
        space.run("nft", "flush chain ip lead out; add rule ip lead out tcp dport 80 dnat to 127.0.0.1:8001")
        assert delete_conntrack_flows({FlowTarget("127.0.0.1", is_unanswered=True, tcp_port=8001)}) == 0
        assert delete_conntrack_flows({FlowTarget("127.0.0.1", is_unanswered=True, tcp_port=8000)}) == 1
        next_one.settimeout(60)
        next_one.accept()[0].close()
        earlier.sendall(b"still here")
        accepted.settimeout(60)
        assert accepted.recv(99) == b"still here"


def test_connection_that_is_answered_after_the_listing_keeps_its_flow(
    space: Space, monkeypatch: pytest.MonkeyPatch
) -> None:
    space.run("nft", "-f", "-", stdin=LEAD)
    slow = "add table ip slow; add chain ip slow in { type filter hook input priority 0; }"
    space.run("nft", f"{slow}; add rule ip slow in tcp dport 8000 drop")
    with space.entered(), socket.create_server(("127.0.0.1", 8000)) as server, socket.socket() as client:
        server.settimeout(60)
        client.setblocking(False)
        assert client.connect_ex((TRANSLATED, 80)) == errno.EINPROGRESS
        send_request = netlink.send_request

        def answer_after_listing(
            link: socket.socket, family: int, request: NetlinkMessage, flags: int
        ) -> list[NetlinkMessage]:
            replies = list(send_request(link, family, request, flags))
            if flags == netlink.DUMP:
                assert len(replies) == 1
                space.run("nft", "delete table ip slow")
                server.accept()[0].close()
            return replies

        monkeypatch.setattr(netlink, "send_request", answer_after_listing)
        assert delete_conntrack_flows({FlowTarget("127.0.0.1", is_unanswered=True)}) == 0


def test_connection_survives_ruleset_flush(space: Space) -> None:
    space.run("nft", "-f", "-", stdin=LEAD)
    guard = FlowGuard()
    with space.entered(), socket.create_server(("127.0.0.1", 8000)) as server:
        guard.open()
        guard.open()
        assert guard.is_open
        with socket.create_connection((TRANSLATED, 80), timeout=60) as client, server.accept()[0] as accepted:
            space.run("nft", "flush ruleset")
            assert f"table ip {GUARD_TABLE}" in space.run("nft", "list", "ruleset")
            client.sendall(b"still here")
            accepted.settimeout(60)
            assert accepted.recv(99) == b"still here"
        guard.close()
        guard.close()
        assert not space.run("nft", "list", "ruleset")


async def test_removal_of_watched_table_is_detected(space: Space) -> None:
    with space.entered(), NftTableWatcher({"ours"}) as news:
        space.run("nft", "add table ip other; add table ip ours; delete table ip other")
        with trio.move_on_after(0.1) as waited:
            await news.wait_for_removal()
        assert waited.cancelled_caught, "other tables, and new ones, are no news"
        space.run("nft", "flush ruleset")
        with trio.fail_after(60):
            await news.wait_for_removal()


async def test_notification_overflow_counts_as_table_removal(space: Space) -> None:
    with space.entered(), NftTableWatcher({"ours"}) as news:
        many = "".join(f"add set ip other s{number} {{ type mark; }}\n" for number in range(3000))
        space.run("nft", "-f", "-", stdin=f"add table ip other\n{many}")
        with trio.fail_after(60):
            await news.wait_for_removal()


def test_reserved_port_blocks_bind_and_refuses_connections(space: Space) -> None:
    ports = HostPortReservations()
    with space.entered():
        assert not ports.reserve({("tcp", 80), ("udp", 80)})
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(socket.AF_INET, kind) as other, pytest.raises(OSError, match="in use"):
                other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                other.bind(("0.0.0.0", 80))
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", 80), timeout=60)
        ports.reserve(frozenset())
        with socket.create_server(("0.0.0.0", 80)):
            assert ports.reserve({("tcp", 80), ("tcp", 81)}) == {("tcp", 80): "Address already in use"}
        assert not ports.reserve({("tcp", 80)})
        ports.reserve(frozenset())


@pytest.mark.parametrize(
    ("listener", "mode", "is_taken"),
    [
        (("198.18.7.1", 53), PublishMode.INGRESS, False),
        (("127.0.0.53", 53), PublishMode.INGRESS, False),
        (("198.18.0.2", 53), PublishMode.INGRESS, True),
        (("198.18.7.1", 53), PublishMode.HOST, True),
        (("198.18.7.1", 80), PublishMode.INGRESS, True),
    ],
)
def test_plan_finds_a_port_taken_only_if_publishing_it_would_fail(
    space: Space, listener: tuple[str, int], mode: PublishMode, is_taken: bool
) -> None:
    space.run("ip", "link", "add", "swarm-7", "type", "bridge")
    space.run("ip", "addr", "add", "198.18.7.1/24", "dev", "swarm-7")
    port = Port(80, listener[1], mode=mode)
    with space.entered():
        assert not is_port_taken(port)
        with socket.create_server(listener):
            assert is_port_taken(port) == is_taken


def test_reserving_port_53_does_not_conflict_with_local_resolvers(space: Space) -> None:
    """Otherwise a published port 53 would break DNS for all containers, and systemd's resolver would block the
    published port.
    """
    space.run("ip", "link", "add", "swarm-7", "type", "bridge")
    space.run("ip", "addr", "add", "10.64.1.1/24", "dev", "swarm-7")
    ports, names = HostPortReservations(), {("tcp", 53), ("udp", 53)}
    with space.entered():
        assert not ports.reserve(names)
        for address, is_other in (("127.0.0.53", False), ("10.64.1.1", False), ("127.0.0.1", True), ("0.0.0.0", True)):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams, socket.create_server((address, 53)):
                datagrams.bind((address, 53))
                assert ports.reserve(names).keys() == (names if is_other else set()), address
        with socket.create_server(("::", 53), family=socket.AF_INET6):
            assert ports.reserve(names).keys() == {("tcp", 53)}


def test_port_can_be_reserved_while_old_connections_linger(space: Space) -> None:
    ports = HostPortReservations()
    with space.entered():
        with socket.create_server(("127.0.0.1", 80)) as server:
            client = socket.create_connection(("127.0.0.1", 80))
            accepted = server.accept()[0]
        assert not ports.reserve({("tcp", 80)})
        assert not ports.reserve({("tcp", 80)}), "it is kept from one look to the next"
        close(client, accepted)
        ports.reserve(frozenset())
