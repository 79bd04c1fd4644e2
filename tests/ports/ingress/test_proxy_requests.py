"""Tests how the real HAProxy handles requests with our configuration."""

from __future__ import annotations

import socket
import threading
import time
from base64 import b64encode
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address

import h2.config
import h2.connection
import h2.events
import pytest
import trio

from swarm.model.addresses.published_ports import TaskChoice
from swarm.model.specs import RouteProtocol
from swarm.plan.ingress.logins import hash_login
from swarm.plan.ingress.proxy_config import SLOT_MS
from swarm.plan.ingress.proxy_state import LATENCY_BOUNDS_MS, RouteTarget, Site
from tests.ports.ingress.rig import TIMEOUT_S, Rig, connect_tls, fetch, make_site, wait_until

pytestmark = pytest.mark.needs("netns", "haproxy")

both_protocols = pytest.mark.parametrize("protocol", list(RouteProtocol))


def compute_slot() -> int:
    return int(time.time() * 1000) // SLOT_MS % TaskChoice.ANY.destinations.num_addresses


def test_longest_path_wins_by_whole_segments(rig: Rig) -> None:
    rig.serve(61001), rig.serve(61002)
    rig.apply(make_site("a.test", 61000, RouteTarget("/api", 61001), RouteTarget("/api/v2", 61002)))
    ports = {"/": 61000, "/apis": 61000, "//api": 61000, "/API": 61000, "/x/../api": 61000, "/?/api/": 61000}
    ports |= {"/api": 61001, "/api/": 61001, "/api?v2": 61001, "/api/v22": 61001, "/api/..x": 61001, "/api/v2/x": 61002}
    for path, port in ports.items():
        seen = fetch("a.test", path).seen
        assert (seen["path"], seen["port"]) == (path, port)
    for path in ("/api/../x", "/api/..", "/api/%2E%2e/x", "/api/..%2fx", "/api/..;/x", "/api/..\\x"):
        assert fetch("a.test", path).status == 400, path


def test_exact_host_wins_and_wildcard_covers_one_label(rig: Rig) -> None:
    rig.serve(61001)
    only_api = Site("api.a.test", (RouteTarget("/api", 61000),), has_tls=False)
    rig.apply(make_site("*.a.test", 61001), make_site("www.a.test", 61000, RouteTarget("/api", 61001)), only_api)
    for host in ("www.a.test", "WWW.A.Test:80", "www.a.test."):
        assert fetch(host).seen["port"] == 61000
    assert fetch("x.a.test").seen["port"] == 61001
    for host in ("a.test", "x.y.a.test", ".a.test", "*.a.test", "api.a.test", "[::1]", "+log:"):
        assert fetch(host).status == 404, host
    for host in ("www.a.test/api", "b.test, www.a.test", "www.a.test:@b.test"):
        assert fetch(host).status in (400, 404), host


def test_redirects_keep_the_path_and_the_query(rig: Rig) -> None:
    sites = make_site("*.a.test", has_tls=True), Site("old.test", (RouteTarget(redirect="new.test"),), has_tls=False)
    rig.apply(*sites)
    reply = fetch("x.a.test:80", "/p?q=1", method="POST")
    assert (reply.status, reply.headers["location"]) == (308, "https://x.a.test/p?q=1")
    assert fetch("x.a.test", tls=True).seen["x-forwarded-proto"] == "https"
    reply = fetch("old.test", "/p?q=1")
    assert (reply.status, reply.headers["location"]) == (308, "http://new.test/p?q=1")

    rig.apply(*sites, http_port=8080, https_port=8443)
    assert fetch("x.a.test:8080", "/p", port=8080).headers["location"] == "https://x.a.test:8443/p"
    assert fetch("old.test:8443", "/p", port=8443, tls=True).headers["location"] == "https://new.test:8443/p"


def test_canary_gets_its_share_unless_it_has_no_task(rig: Rig) -> None:
    rig.serve(61001)
    site = Site("a.test", (RouteTarget(port=61000, canary_port=61001, canary_share=20),), has_tls=False)
    rig.apply(site)
    assert 10 <= Counter(fetch("a.test").seen["port"] for _ in range(250))[61001] <= 100  # six standard deviations
    rig.apply(site, empty_ports=(61001,))
    assert {fetch("a.test").seen["port"] for _ in range(50)} == {61000}
    rig.apply(site, empty_ports=(61000, 61001))
    assert fetch("a.test").body == b"This site is temporarily unavailable. Please try again later.\n"


def test_logins_are_valid_only_for_their_host(rig: Rig) -> None:
    rig.apply(
        make_site("a.test", logins=(hash_login(b"ann:a:b"),)),
        make_site("b.test", logins=(hash_login(b"bob:b"),)),
        make_site("nobody.test", logins=()),
    )
    ann = b64encode(b"ann:a:b").decode()
    for value, status in {f"Basic {ann}": 200, f"bASIC  {ann}": 200, f"Bearer {ann}": 401, "Basic ": 401}.items():
        assert fetch("a.test", headers={"Authorization": value}).status == status, value
    assert fetch("a.test").headers["www-authenticate"].startswith("Basic ")
    for host in ("b.test", "nobody.test"):
        assert fetch(host, headers={"Authorization": f"Basic {ann}"}).status == 401


@pytest.mark.needs("ipv6")
def test_allow_list_admits_only_its_ranges(rig: Rig) -> None:
    rig.apply(
        make_site("a.test", allow=("127.0.0.8/29", "::1/128")),
        make_site("b.test", allow=("127.0.0.9/32",)),
        make_site("v4.test", allow=("0.0.0.0/0",)),
    )
    clients = ("127.0.0.7", "127.0.0.8", "127.0.0.9", "127.0.0.15", "127.0.0.16", "::1")
    assert [fetch("a.test", client=client).status for client in clients] == [403, 200, 200, 200, 403, 200]
    assert [fetch("b.test", client=client).status for client in clients] == [403, 403, 200, 403, 403, 403]
    assert [fetch("v4.test", client=client).status for client in clients] == [200, 200, 200, 200, 200, 403]
    assert fetch("a.test", client="::1").seen["x-forwarded-for"] == "::1"


def test_forwarding_headers_count_only_from_trusted_proxies(rig: Rig) -> None:
    sites = make_site("a.test"), make_site("tls.test", has_tls=True), make_site("allow.test", allow=("192.0.2.0/24",))
    rig.apply(*sites, trusted_proxies=("127.0.0.2/32", "10.0.0.0/8"))
    claims = {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "front.test"}
    claims |= {"X-Real-IP": "192.0.2.9", "Forwarded": "for=x", "X_Forwarded_For": "x", "X-Forwarded-Port": "1"}

    def list_forwarded(client: str) -> dict[str, str]:
        seen = fetch("a.test", headers=claims, client=client).seen
        return {name.removeprefix("x-forwarded-"): seen[name] for name in seen if name.startswith(("x", "forwarded"))}

    assert list_forwarded("127.0.0.1") == {
        "for": "127.0.0.1",
        "x-real-ip": "127.0.0.1",
        "proto": "http",
        "host": "a.test",
        "port": "80",
    }
    believed = {"for": "192.0.2.1", "x-real-ip": "192.0.2.1", "proto": "https", "host": "front.test"}
    assert list_forwarded("127.0.0.2") == believed | {"port": "1", "forwarded": "for=x"}
    for host, refusal in (("tls.test", 308), ("allow.test", 403)):
        assert [fetch(host, headers=claims, client=f"127.0.0.{n}").status for n in (1, 2)] == [refusal, 200]
    # The client is the last address that is not a trusted proxy. It can forge the addresses before its own.
    chains = {"192.0.2.1, 198.51.100.1": "198.51.100.1", "6.6.6.6, 2001:db8::1, 10.0.0.1, 10.0.0.2": "2001:db8::1"}
    for chain, client in (chains | {"junk": "127.0.0.2"}).items():
        seen = fetch("a.test", headers={"X-Forwarded-For": chain}, client="127.0.0.2").seen
        assert seen["x-forwarded-for"] == client
    assert fetch("allow.test", headers={"X-Forwarded-For": "::ffff:192.0.2.1"}, client="127.0.0.2").status == 200


@pytest.mark.parametrize("client", ["127.0.0.1", "127.0.0.2"])
def test_client_cannot_replace_or_remove_forwarding_headers_behind_the_proxy(rig: Rig, client: str) -> None:
    rig.apply(make_site("a.test"), trusted_proxies=("127.0.0.2/32",))
    names = ("X_Real_IP", "X-Real_IP", "X-Forwarded_For", "X_Forwarded-Proto", "X.Forwarded.For", "Proxy")
    headers = dict.fromkeys(names, "forged") | {"Connection": "X-Forwarded-For", "X_Other": "kept"}
    seen = fetch("a.test", headers=headers, client=client).seen
    assert not {"forged", "X-Forwarded-For"} & set(seen.values())
    assert seen["x_other"] == "kept"


def test_request_cannot_open_a_tunnel_for_requests_that_skip_the_rules(rig: Rig) -> None:
    rig.apply(make_site("a.test"), make_site("closed.test", logins=()))
    assert fetch("a.test", "a.test:80", {"Host": "a.test:80"}, method="CONNECT").status == 405
    for protocols in ("h2c", "H2C, h2", "HTTP/2.0", "TLS/1.2"):
        headers = {"Connection": "Upgrade", "Upgrade": protocols, "Sec-WebSocket-Key": "AAAA"}
        assert "upgrade" not in fetch("a.test", headers=headers).seen


def test_request_cannot_name_one_host_to_the_proxy_and_another_to_the_task(rig: Rig) -> None:
    rig.apply(make_site("a.test"), make_site("closed.test", logins=()))
    assert fetch("a.test", "http://closed.test/").status == 400
    assert fetch("a.test", headers={"host": "closed.test"}).status == 400


def test_challenges_are_answered_before_redirects_and_access_rules(rig: Rig) -> None:
    closed = Site("a.test", (RouteTarget("/api", 61000),), answers_challenges=True, allow=("192.0.2.0/24",), logins=())
    rig.apply(closed, make_site("own.test"), thumbprint="THUMB")
    path = "/.well-known/acme-challenge/to-k_en"
    assert fetch("a.test", path).body == fetch("a.test", path, tls=True).body == b"to-k_en.THUMB"
    assert fetch("a.test", path + "<b>", tls=True).status == 403
    assert fetch("own.test", path).seen["path"] == path


def test_http2_carries_grpc_trailers_and_websockets(rig: Rig) -> None:
    rig.serve(61001, is_h2c=True)
    rig.apply(make_site("a.test", 61000, RouteTarget("/grpc", 61001, RouteProtocol.H2C), has_tls=True))
    client = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
    client.initiate_connection()
    with connect_tls("a.test", protocol="h2") as connection:

        def receive(kind: type) -> h2.events.Event:
            while True:
                connection.sendall(client.data_to_send())
                data = connection.recv(65536)
                assert data
                if events := [event for event in client.receive_data(data) if isinstance(event, kind)]:
                    return events[0]

        target = [(":scheme", "https"), (":authority", "a.test")]
        client.send_headers(1, [(":method", "POST"), *target, (":path", "/grpc/Call"), ("te", "trailers")], True)
        assert receive(h2.events.TrailersReceived).headers == [("grpc-status", "0")]
        upgrade = [(":method", "CONNECT"), (":protocol", "websocket"), *target, (":path", "/")]
        client.send_headers(3, [*upgrade, ("sec-websocket-version", "13")])
        assert (":status", "200") in receive(h2.events.ResponseReceived).headers
        client.send_data(3, b"frame")
        assert receive(h2.events.DataReceived).data == b"frame"


@both_protocols
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_connections_are_reused_only_within_their_time_slot(rig: Rig, protocol: RouteProtocol, method: str) -> None:
    server = rig.serve(61001, is_h2c=protocol is RouteProtocol.H2C)
    rig.apply(Site("a.test", (RouteTarget(port=61001, protocol=protocol),), has_tls=False))
    requests, slots = Counter(), set()
    deadline = time.monotonic() + TIMEOUT_S
    while len(slots) < 3 or max(requests.values()) < 3:
        assert time.monotonic() < deadline, "no connection was reused"
        earliest = compute_slot()
        seen = fetch("a.test", method=method).seen
        slot = int(ip_address(seen["address"])) - int(TaskChoice.ANY.destinations.network_address)
        assert earliest - 1 <= slot <= compute_slot()  # HAProxy reads its clock once for each round of its event loop
        requests[seen["connection"]] += 1
        slots.add(slot)
        time.sleep(0.01)
    wait_until(lambda: not server.open_connections)


@both_protocols
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_retried_request_gets_a_new_connection(rig: Rig, protocol: RouteProtocol, method: str) -> None:
    is_h2c = protocol is RouteProtocol.H2C
    stopping = rig.serve(61001, is_h2c=is_h2c)
    rig.apply(Site("a.test", (RouteTarget(port=61001, protocol=protocol),), has_tls=False))
    stopping.streams_max = 1
    has_arrived, may_answer = threading.Event(), threading.Event()
    stopping.on_request = lambda _path: (has_arrived.set(), may_answer.wait(TIMEOUT_S))
    slot = compute_slot()
    wait_until(lambda: compute_slot() != slot)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(fetch, "a.test", method=method)
        assert has_arrived.wait(TIMEOUT_S)
        stopping.close()
        time.sleep(0.03)  # for the limit on streams to arrive
        others = [pool.submit(fetch, "a.test", method=method) for _ in range(2)]
        # The first connection returns to the pool of the same time slot shortly before the other requests are retried.
        time.sleep(0.9)
        may_answer.set()
        rig.serve(61001, is_h2c=is_h2c)
        seen = [reply.result().seen for reply in (first, *others)]
    # On a stalled machine, a request may have missed the slot. It then proves nothing.
    connections = [request["connection"] for request in seen if request["address"] == seen[0]["address"]]
    assert len(set(connections)) == len(connections)


def test_request_that_reached_a_task_is_not_repeated(rig: Rig) -> None:
    rig.apply(make_site("a.test", 61001))
    with socket.create_server(("0.0.0.0", 61001)) as listener, ThreadPoolExecutor() as pool:
        reply = pool.submit(fetch, "a.test", method="POST")
        with listener.accept()[0] as connection:
            assert connection.recv(4096).startswith(b"POST")
        assert reply.result().status == 502


def test_counters_include_the_proxys_own_responses(rig: Rig) -> None:
    sites = make_site("*.a.test", 61000, RouteTarget("/down", 61001)), make_site("b.test", logins=())
    rig.apply(*sites, make_site("idle.test"), empty_ports=(61001,))
    for status in ("200", "200", "404", "500"):
        fetch("x.a.test", headers={"Status": status})
    fetch("x.a.test", "/down"), fetch("b.test"), fetch("unknown.test")
    rig.restart_daemon()
    trio.run(rig.proxy.restore)
    counters = trio.run(rig.proxy.read_counters)
    assert [(c.host, c.path, c.requests, c.client_errors, c.server_errors) for c in counters] == [
        ("*.a.test", "", 4, 1, 1),
        ("*.a.test", "/down", 1, 0, 1),
        ("b.test", "", 1, 1, 0),
    ]

    rig.serve(61002).on_request = lambda _path: time.sleep(0.06)
    rig.apply(make_site("slow.test", 61002))
    fetch("slow.test")
    (slow,) = trio.run(rig.proxy.read_counters)
    assert slow.latency_buckets.index(1) >= LATENCY_BOUNDS_MS.index(100)
    rig.apply(*sites)
    assert not trio.run(rig.proxy.read_counters), "a route that returns starts at 0"


def test_log_has_failures_and_on_request_everything_but_no_secrets(rig: Rig) -> None:
    log = rig.state_dir / "proxy.log"
    rig.apply(make_site("a.test"))
    fetch("a.test", "/quiet"), fetch("a.test", "/failed", {"Status": "500"})
    rig.apply(make_site("a.test"), has_access_log=True)
    fetch("a.test", "http://a.test/logged?token=secret", {"Authorization": "Basic secret"})
    wait_until(lambda: log.exists() and "/logged" in log.read_text() and "/failed" in log.read_text())
    assert sorted(line.split()[1:6] for line in log.read_text().splitlines()) == [
        ["127.0.0.1", "a.test", "GET", "/failed", "500"],
        ["127.0.0.1", "a.test", "GET", "/logged", "200"],
    ]
    assert "secret" not in log.read_text()
    assert log.stat().st_mode & 0o077 == 0
    fetch("a.test", "no-slash")
    wait_until(lambda: log.read_text().count("\n") == 3)
    assert log.read_text().endswith(" 127.0.0.1 - invalid or incomplete request\n")
