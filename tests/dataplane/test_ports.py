"""Tests routing mesh ports from outside, with real daemons, rules and packets. Assertions use counts, never timing."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from swarm.testing.daemons import wait_until
from tests.dataplane.lab import CLIENT, ENOUGH, NODES, QUICK, SERVE, Lab
from tests.lab.engines import PREFIX_IPV6

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

TWINS = """
import socket, sys
client, *hosts = sys.argv[1:]
streams = []
for host in hosts:
    stream = socket.socket()
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    stream.settimeout(10)
    stream.bind((client, 40123))
    stream.connect((host, 8080))
    streams.append(stream)
for stream in streams:
    stream.sendall(b"GET / HTTP/1.1\\r\\n\\r\\n")
for stream in streams:
    answer = b""
    while answer.count(b"\\n") < 4:
        answer += stream.recv(999)
    print(answer.split()[-1].decode())
"""
UDP_TWINS = """
import socket, sys
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sender.settimeout(10)
for host in sys.argv[1:]:
    sender.sendto(b"x", (host, 8080))
    print(sender.recvfrom(99)[1][0])
"""
DATAGRAMS = """
import itertools, socket, sys, time
host, port, count, patience_s = sys.argv[1:]
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sender.connect((host, int(port)))
sender.settimeout(float(patience_s))
for _ in range(int(count)) if int(count) else itertools.count():
    sender.send(b"x")
    try:
        print(sender.recv(99).decode().split()[0], flush=True)
    except OSError:
        print("", flush=True)
    time.sleep(0.02)
"""


@pytest.mark.parametrize("name", NODES)
def test_every_node_routes_to_all_tasks_and_preserves_the_client_address(nodes: Lab, name: str) -> None:
    answers = nodes.ask(nodes.on[name].address, 8080, ENOUGH)
    assert not answers.failed
    assert answers.by.keys() == {"b", "c"}
    assert answers.seen.keys() == {CLIENT}


@pytest.mark.parametrize(("at", "host"), [("a", "127.0.0.1"), ("b", "127.0.0.1"), ("a", "a"), ("b", "b"), ("b", "c")])
def test_published_port_is_reachable_from_the_nodes_themselves(nodes: Lab, at: str, host: str) -> None:
    answers = nodes.ask(nodes.on[host].address if host in nodes.on else host, 8080, ENOUGH, at=at)
    assert not answers.failed
    assert answers.by.keys() == {"b", "c"}


def test_published_port_works_on_a_node_address_in_the_overlay_range(nodes: Lab) -> None:
    nodes.on["a"].run("ip", "addr", "add", "10.70.0.5/32", "dev", "lo")
    answers = nodes.ask("10.70.0.5", 8080, ENOUGH, at="a")
    assert not answers.failed
    assert answers.by.keys() == {"b", "c"}


def test_published_port_accepts_ipv6_clients(nodes: Lab) -> None:
    """Tasks have only IPv4, so they see the node's address instead of the client's."""
    for number in range(1, len(NODES) + 1):
        answers = nodes.ask(f"{PREFIX_IPV6}{number}", 8080, ENOUGH)
        assert not answers.failed
        assert answers.by.keys() == {"b", "c"}


def test_connections_from_one_source_port_via_different_nodes_stay_separate(nodes: Lab) -> None:
    hosts = [machine.address for machine in nodes.on.values()]
    assert nodes.client.run(sys.executable, "-c", TWINS, CLIENT, *hosts).split() == [CLIENT] * 3


def test_datagrams_from_one_source_port_via_different_nodes_are_all_answered(nodes: Lab) -> None:
    """Two of the three flows reach the same task, so the kernel gives one of them another source port."""
    hosts = [machine.address for machine in nodes.on.values()]
    assert nodes.client.run(sys.executable, "-c", UDP_TWINS, *hosts).split() == hosts


def test_neighbor_routing_through_a_node_cannot_reach_internal_addresses(nodes: Lab) -> None:
    nodes.client.run("ip", "route", "add", "10.64.0.0/10", "via", nodes.on["b"].address)
    try:
        for address in ("10.127.2.1", "10.127.3.2"):
            assert not nodes.ask(address, 8080, 1, "--timeout", 1).by
    finally:
        nodes.client.run("ip", "route", "del", "10.64.0.0/10")


def test_connection_to_an_unpublished_port_is_refused(nodes: Lab) -> None:
    assert nodes.ask(nodes.on["a"].address, 8081, 1).failed == {
        "ConnectionRefusedError: [Errno 111] Connection refused": 1
    }


def test_node_whose_port_is_held_by_another_program_is_reported(nodes: Lab) -> None:
    taken = (
        "import socket, time; server = socket.create_server(('', 8500)); print('ready', flush=True); time.sleep(1000)"
    )
    command = [*nodes.on["b"].inside, sys.executable, "-c", taken]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as other:
        try:
            assert other.stdout is not None and other.stdout.readline() == b"ready\n"
            publish = ("--publish", "published=8500,target=9500,mode=ingress")
            nodes.run("svc", "create", "--name", "late", *publish, *QUICK, "--", *SERVE, "late", "9500")
            said = "b is not serving port 8500/tcp: Address already in use"
            wait_until(lambda: said in nodes.run("svc", "why", "late"), "the node is named")
        finally:
            other.kill()
    nodes.wait_for("b", 8500)
    nodes.run("svc", "rm", "late")


def test_rolling_update_drops_no_request(nodes: Lab) -> None:
    often = ("--pause", 0.01, "--least", ENOUGH)
    asking = [nodes.asking(machine.address, 8080, *often) for machine in nodes.on.values()]
    slow = [nodes.asking(nodes.on["a"].address, 8080, "--count", 1, "--path", "/slow?3") for _ in range(4)]
    for each in asking:
        each.wait_until_begun()
    nodes.run("svc", "update", "web", "--env-add", "VERSION=2", "--timeout", "120s")
    for each in asking:
        answers = each.end()
        assert not answers.failed
        assert answers.by.keys() == {"b", "c"}
    assert sum(each.result().count for each in slow) == len(slow), "tasks finish what they have begun"


def test_connections_survive_a_firewall_reload(nodes: Lab) -> None:
    kept = nodes.asking(nodes.on["a"].address, 8080, "--keep", "--pause", 0.01)
    kept.wait_until_begun()
    for _ in range(3):
        subprocess.run([*nodes.on["a"].inside, "nft", "flush", "ruleset"], check=True)
        nodes.wait_for("a", 8080)
    answers = kept.end()
    assert not answers.failed
    assert answers.count


def test_udp_flow_moves_to_another_task_after_a_drain(nodes: Lab) -> None:
    """The sender keeps its source port, so its conntrack entry never expires. At most the reply in flight is lost."""
    sender = nodes.client.run(sys.executable, "-c", DATAGRAMS, nodes.on["a"].address, "8080", "20", "30").split()
    assert len(sender) == 20
    assert len(set(sender)) == 1, "they go to one task"
    process = subprocess.Popen(
        [*nodes.client.inside, sys.executable, "-c", DATAGRAMS, nodes.on["a"].address, "8080", "0", "0.3"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with process:
        assert process.stdin is not None and process.stdout is not None
        task = process.stdout.readline().strip()
        nodes.run("node", "drain", task, "--timeout", "120s")
        try:
            wait_until(lambda: process.stdout.readline().strip() not in ("", task), "another task answers")
        finally:
            process.kill()
            nodes.run("node", "activate", task)
    nodes.wait_for_tasks(8080, 2)  # the next test needs both tasks everywhere


def test_published_ports_work_while_all_daemons_are_down(nodes: Lab) -> None:
    # Only one daemon runs at a time. Two would have a quorum, and could stop routing to a node that they see disconnect.
    pids = {name: nodes.cluster.pid(name) for name in NODES}
    for pid in pids.values():
        os.kill(pid, signal.SIGSTOP)
    for name, pid in pids.items():
        os.kill(pid, signal.SIGCONT)
        nodes.run("stop", node=name)
    try:
        for machine in nodes.on.values():
            answers = nodes.ask(machine.address, 8080, ENOUGH)
            assert not answers.failed
            assert answers.by.keys() == {"b", "c"}
    finally:
        nodes.restart_all()
    nodes.wait_for_tasks(8080, 2)


def test_tasks_of_a_second_node_on_the_same_host_are_reachable(nodes: Lab) -> None:
    nodes.start_beside("b", "d")
    try:
        nodes.serve("beside", 8200, "--constraint", "node.hostname==d")
        for name in NODES:
            answers = nodes.ask(nodes.on[name].address, 8200, 5)
            assert not answers.failed
            assert answers.by.keys() == {"d"}
        nodes.run("svc", "rm", "beside")
    finally:
        nodes.run("leave", "--force", node="d")
