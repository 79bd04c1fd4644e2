"""Tests which tasks the real HAProxy asks the routing mesh for while a service is being replaced."""

from __future__ import annotations

import gzip
import socket
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address

import h2.config
import h2.connection
import h2.events
import pytest
import trio

from swarm.model.addresses.published_ports import TaskChoice
from swarm.model.specs import RouteProtocol
from swarm.plan.ingress.proxy_state import RouteTarget, Site
from tests.ports.ingress.rig import TIMEOUT_S, Rig, Server, fetch, make_site, wait_until

pytestmark = pytest.mark.needs("netns", "haproxy")

ANY, CURRENT, OUTDATED, LAST = TaskChoice
BODY = b"x" * 2000


def find_choice(address: str) -> TaskChoice:
    return next(choice for choice in TaskChoice if ip_address(address) in choice.destinations)


class Versions(Server):
    """Has a path such as `/outdated` only if the proxy makes that choice."""

    def __init__(self, port: int, *, is_h2c: bool = False) -> None:
        self.choices: list[TaskChoice] = []
        super().__init__(port, is_h2c=is_h2c)

    def _look_up(self, connection: socket.socket, path: str) -> int:
        self.choices.append(choice := find_choice(connection.getsockname()[0]))
        return 200 if path == f"/{choice.name.lower()}" else 404

    def _serve_http(self, connection: socket.socket, _describe: Callable[..., bytes]) -> None:
        while head := connection.recv(4096):
            method, path = head.decode().split()[:2]
            reply = b"HTTP/1.1 %d \r\nContent-Type: text/css\r\nContent-Length: %d\r\n\r\n"
            connection.sendall(reply % (self._look_up(connection, path), len(BODY)) + BODY * (method != "HEAD"))

    def _serve_h2c(self, connection: socket.socket, _describe: Callable[..., bytes]) -> None:
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
        peer.initiate_connection()
        while data := connection.recv(65536):
            for event in peer.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    status = self._look_up(connection, dict(event.headers)[":path"])
                    peer.send_headers(event.stream_id, [(":status", str(status))], end_stream=True)
            connection.sendall(peer.data_to_send())


@pytest.mark.needs("curl")
@pytest.mark.parametrize("protocol", list(RouteProtocol))
@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_only_a_safe_request_with_status_404_is_tried_on_both_versions(
    rig: Rig, protocol: RouteProtocol, version: str
) -> None:
    task = rig.serve(61001, is_h2c=protocol is RouteProtocol.H2C, kind=Versions)
    site = Site("a.test", (RouteTarget(port=61001, protocol=protocol),), has_tls=False)

    def send(path: str, *options: str) -> tuple[int, list[TaskChoice]]:
        """Send the request twice on one connection, and return the status and the choices that both have in common."""
        task.choices.clear()
        command = ["curl", "-sk", version, "--noproxy", "*", "--resolve", "a.test:443:127.0.0.1", *options]
        command += ["-w", "%{http_code} ", *["-o", "/dev/null", f"https://a.test{path}"] * 2]
        (status,) = set(subprocess.check_output(command, timeout=TIMEOUT_S).split())
        half = len(task.choices) // 2
        assert task.choices[:half] == task.choices[half:]
        return int(status), task.choices[:half]

    rig.apply(site, mixed_ports=(61001,))
    for options in ((), ("--head",)):
        assert send("/any", *options) == (200, [ANY])
        assert send("/current", *options) == (200, [ANY, CURRENT])
        assert send("/outdated", *options) == (200, [ANY, CURRENT, OUTDATED])
        assert send("/missing", *options) == (404, [ANY, CURRENT, OUTDATED])
    for method in ("POST", "PUT", "PATCH", "DELETE", "OPTIONS"):
        assert send("/outdated", "-X", method, "-H", "Content-Length: 0") == (404, [ANY])
    (counters,) = trio.run(rig.proxy.read_counters)
    assert (counters.requests, counters.client_errors, counters.held) == (26, 14, 0)
    rig.apply(site)
    assert send("/outdated") == (404, [ANY])


def test_response_of_the_other_version_is_compressed(rig: Rig) -> None:
    rig.serve(61001, kind=Versions)
    rig.apply(Site("a.test", (RouteTarget(port=61001, compresses=True),), has_tls=False), mixed_ports=(61001,))
    reply = fetch("a.test", "/outdated", {"Accept-Encoding": "gzip"})
    assert (reply.status, gzip.decompress(reply.body)) == (200, BODY)


@pytest.mark.parametrize("state", ["empty_ports", "held_ports", "mixed_ports"])
def test_only_assets_may_reach_a_last_task_that_is_stopping(rig: Rig, state: str) -> None:
    rig.apply(make_site("a.test"), **{state: (61001,) if state == "empty_ports" else (61000,)})
    requests = {("GET", "/app.1f.js?v=2"): LAST, ("GET", "/"): ANY, ("GET", "/?a.js"): ANY, ("POST", "/app.js"): ANY}
    for (method, path), choice in requests.items():
        seen = fetch("a.test", path, method=method).seen
        assert find_choice(seen["address"]) is choice
        assert not [name for name in seen if name.startswith("swarm-")]


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("held_ports", [(), (61001,)], ids=["unnoticed", "known"])
def test_request_that_waits_for_a_task_is_counted_once_and_logged(
    rig: Rig, method: str, held_ports: tuple[int, ...]
) -> None:
    rig.apply(make_site("a.test", 61001), held_ports=held_ports)
    with ThreadPoolExecutor() as pool:
        reply = pool.submit(fetch, "a.test", "/waited", method=method)
        wait_until(lambda: trio.run(rig.proxy.read_counters))
        time.sleep(0.5)
        assert [(it.held, it.unanswered) for it in trio.run(rig.proxy.read_counters)] == [(len(held_ports),) * 2]
        rig.serve(61001)
        assert reply.result().status == 200
    fetch("a.test", method=method)  # does not wait, even if the port is still marked as held
    assert [(it.requests, it.held, it.unanswered) for it in trio.run(rig.proxy.read_counters)] == [(2, 1, 0)]
    wait_until(lambda: rig.read_log("/waited"))
    assert int(rig.read_log("/waited")[0][-1]) > 0


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("mixed_ports", [(), (61001,)], ids=["plain", "mixed"])
def test_clients_headers_for_the_relay_have_no_effect(rig: Rig, method: str, mixed_ports: tuple[int, ...]) -> None:
    rig.serve(61001)
    rig.apply(make_site("a.test", 61001), mixed_ports=mixed_ports)
    seen = fetch("a.test", "/", {"Swarm-Port": "61000", "Swarm-Protocol": "http-outdated"}, method=method).seen
    assert (seen["port"], find_choice(seen["address"])) == (61001, ANY)
    assert not [name for name in seen if name.startswith("swarm-")]
