"""Tests in a network namespace that the standby resolver answers exactly the queries that no daemon receives.

The resolver is the real process. The test stands in for the daemon: it locks the task store and listens on the local socket.
"""

from __future__ import annotations

import fcntl
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio
from attrs import frozen

from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import ClusterId, NodeId, Slot
from swarm.plan.networks.names import NetworkChange, NetworkEndpoint
from swarm.plan.networks.standby_rules import STANDBY_TABLE, build_standby_rules
from swarm.ports.network.links import build_inet_table
from swarm.ports.storage.node_file import NodeFile, encode_node
from swarm.ports.storage.paths import NODE_FILE, SOCKET_NAME
from swarm.ports.storage.task_store import SqliteTaskStore
from swarm.ports.system import processes
from swarm.ports.system.dns_handover import STANDBY_MODULE, stop_standby_resolver
from swarm.testing.daemons import wait_until
from swarm.testing.doubles.dns_client import make_query, parse_reply
from tests.lab.network import Space, new_space

pytestmark = [pytest.mark.integration, pytest.mark.needs("netns")]

NETWORK = NodeNetwork("back", 1, "127.0.0.0/16", "127.0.0.0/24", "127.0.0.1", is_internal=True)
TIMEOUT_S = 120


@frozen
class Node:
    directory: Path
    space: Space
    store: SqliteTaskStore

    def place_database(self, address: str) -> None:
        change = NetworkChange("back", NETWORK, entries=(NetworkEndpoint("t1", "db", Slot(1), address),))
        trio.run(self.store.record_networks, [change])

    def start_standby(self, *descriptors: int) -> None:
        command = [*self.space.inside, sys.executable, "-P", "-m", STANDBY_MODULE, str(self.directory)]
        environment = {**os.environ, "DOCKER_HOST": f"unix://{self.directory}/no-engine"}
        done = subprocess.run(command, capture_output=True, env=environment, pass_fds=descriptors, timeout=TIMEOUT_S)
        assert (done.returncode, done.stderr) == (0, b"")

    def send_query(self) -> socket.socket:
        client = self.space.open_socket(socket.AF_INET)
        client.settimeout(TIMEOUT_S)
        client.connect((NETWORK.gateway, 53))  # so it accepts replies only from port 53, as the C library does
        client.send(make_query("db"))
        return client

    def look_up(self) -> list[str]:
        with self.send_query() as client:
            return list(parse_reply(client.recv(512), make_query("db")).addresses)

    def list_pids(self) -> list[int]:
        mark = f"{STANDBY_MODULE}\0{self.directory}\0".encode()
        return [each.id.pid for each in processes.iter_processes() if mark in processes.read_command_line(each.id.pid)]


@pytest.fixture
def node() -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as name, new_space() as space, socket.socket(socket.AF_UNIX) as daemon:
        made = Node(Path(name).resolve(), space, SqliteTaskStore(Path(name, "agent")))
        (made.directory / NODE_FILE).write_bytes(encode_node(NodeFile(NodeId("n1"), ClusterId("c"))))
        daemon.bind(str(made.directory / SOCKET_NAME))
        daemon.listen(4096)
        trio.run(made.store.open)
        yield made
        trio.run(stop_standby_resolver, made.directory)
        trio.run(made.store.aclose)
        assert made.list_pids() == []


def test_queries_are_answered_from_the_saved_names_only_without_a_listener(node: Node) -> None:
    node.place_database("127.0.9.1")
    with closing(node.space.open_socket(socket.AF_INET)) as daemon:
        daemon.settimeout(TIMEOUT_S)
        daemon.bind((NETWORK.gateway, 53))
        node.start_standby()
        with node.send_query():
            assert daemon.recv(512) == make_query("db")
    assert node.look_up() == ["127.0.9.1"]
    node.place_database("127.0.9.2")
    wait_until(lambda: node.look_up() == ["127.0.9.2"], "the saved change is served", TIMEOUT_S)

    with closing(node.space.open_socket(socket.AF_INET)) as daemon:
        daemon.bind((NETWORK.gateway, 53))
        listing = ("nft", "list", "set", "inet", STANDBY_TABLE, "diverted")
        wait_until(lambda: "elements" not in node.space.run(*listing), "the diversion has ended", TIMEOUT_S)
        daemon.settimeout(TIMEOUT_S)
        with node.send_query():
            assert daemon.recv(512) == make_query("db")

    (node.directory / NODE_FILE).unlink()
    wait_until(lambda: not node.list_pids(), "the resolver of a deleted node has exited", TIMEOUT_S)
    assert node.space.run("nft", "list", "ruleset") == ""


def test_second_resolver_replaces_the_first_and_keeps_no_lock_of_its_caller(node: Node) -> None:
    node.place_database("127.0.9.1")
    node.start_standby()
    first = node.list_pids()
    with (node.directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        node.start_standby(lock.fileno())
    with (node.directory / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    assert len(first) == len(node.list_pids()) == 1 and node.list_pids() != first
    assert node.look_up() == ["127.0.9.1"]


def test_node_without_networks_gets_no_resolver(node: Node) -> None:
    node.start_standby()
    assert node.space.run("nft", "list", "ruleset") == ""
    wait_until(lambda: not node.list_pids(), "the process has exited", TIMEOUT_S)


def test_rules_of_a_killed_resolver_expire(node: Node) -> None:
    node.space.run("nft", "-f", "-", stdin=build_inet_table(STANDBY_TABLE, build_standby_rules([NETWORK.gateway], 1)))
    listing = ("nft", "list", "set", "inet", STANDBY_TABLE, "gateways")
    wait_until(lambda: "elements" not in node.space.run(*listing), "the gateways have expired", TIMEOUT_S)
    with pytest.raises(ConnectionRefusedError):
        node.look_up()
    with closing(node.space.open_socket(socket.AF_INET)) as daemon:
        daemon.settimeout(TIMEOUT_S)
        daemon.bind((NETWORK.gateway, 53))
        with node.send_query():
            assert daemon.recv(512) == make_query("db")
