"""Tests how the real HAProxy behaves behind a load balancer: the PROXY protocol, forwarding headers and health checks."""

from __future__ import annotations

import http.client
import socket
import ssl
import struct
from collections.abc import Callable
from ipaddress import ip_address

import pytest
import trio

from swarm.actors.certificates.probes import probe_challenge
from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.ids import Instant
from swarm.plan.certificates.address_check import evaluate_probes
from swarm.plan.certificates.orders import should_order
from swarm.plan.ingress.proxy_client_rules import HEALTH_PATH, REDIRECT_PROBE_PATH
from swarm.wire.internet import SystemInternet
from tests.ports.ingress.rig import TIMEOUT_S, Reply, Rig, fetch, make_site
from tests.ports.ingress.test_proxy_requests import wait_until

pytestmark = pytest.mark.needs("netns", "haproxy")

BALANCER, STRANGER = "127.0.0.2", "127.0.0.1"
TRUSTED = (f"{BALANCER}/32", "10.0.0.0/8")
SITES = make_site("a.test"), make_site("allow.test", allow=("192.0.2.0/24",)), make_site("tls.test", has_tls=True)
V2_SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"


def build_v1_header(client: str) -> bytes:
    family, destination = ("TCP6", "2001:db8::80") if ":" in client else ("TCP4", "203.0.113.80")
    return f"PROXY {family} {client} {destination} 50000 443\r\n".encode()


def build_v2_header(client: str) -> bytes:
    address = ip_address(client).packed
    body = address + address + struct.pack("!HH", 50000, 443) + b"\xea\0\3abc"  # AWS appends a field of its own
    return V2_SIGNATURE + struct.pack("!BBH", 0x21, 0x21 if ":" in client else 0x11, len(body)) + body


def send(preamble: bytes, host: str, path: str = "/", *lines: str, tls: bool = False, peer: str = BALANCER) -> Reply:
    """Send `preamble` and then a request with these header lines. The status is 0 if the proxy closes the connection."""
    connection = socket.create_connection(("127.0.0.1", 443 if tls else 80), TIMEOUT_S, (peer, 0))
    try:
        connection.sendall(preamble)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = context.wrap_socket(connection)
        head = [f"GET {path} HTTP/1.0", *([f"Host: {host}"] if host else []), *lines]
        connection.sendall("\r\n".join([*head, "", ""]).encode())
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            return Reply(response.status, response.headers, response.read())
    except (ConnectionError, ssl.SSLError):
        return Reply(0, http.client.HTTPMessage(), b"")
    finally:
        connection.close()


def read_log(rig: Rig, last_text: str) -> str:
    log = rig.state_dir / "proxy.log"
    wait_until(lambda: log.exists() and last_text in log.read_text())
    return log.read_text()


@pytest.mark.parametrize("build_header", [build_v1_header, build_v2_header])
def test_proxy_protocol_names_the_client_for_tasks_rules_and_log(
    rig: Rig, build_header: Callable[[str], bytes]
) -> None:
    rig.apply(*SITES, trusted_proxies=TRUSTED, has_proxy_protocol=True)
    forged = "X-Forwarded-For: 192.0.2.66", "X-Forwarded-Proto: https"
    for tls in (False, True):
        for client in ("198.51.100.1", "2001:db8::1"):
            seen = send(build_header(client), "a.test", "/", *forged, tls=tls).seen
            assert (seen["x-forwarded-for"], seen["x-forwarded-proto"]) == (client, "https" if tls else "http")
        for client, status in {"192.0.2.1": 200, "::ffff:192.0.2.1": 200, "198.51.100.1": 403}.items():
            assert send(build_header(client), "allow.test", "/", *forged, tls=tls).status == status, client
    # A CDN in front of the load balancer is trusted too.
    assert send(build_header("10.0.0.1"), "a.test", "/", *forged).seen["x-forwarded-for"] == "192.0.2.66"
    read_log(rig, " 198.51.100.1 allow.test GET / 403 ")


def test_proxy_protocol_is_required_from_trusted_proxies_and_refused_from_others(rig: Rig) -> None:
    header = build_v1_header("192.0.2.1")

    def list_served() -> list[tuple[str, bool]]:
        cases = [(peer, has_header) for peer in (BALANCER, STRANGER) for has_header in (False, True)]
        plain, secure = (
            [(peer, has) for peer, has in cases if send(header * has, "a.test", tls=tls, peer=peer).status == 200]
            for tls in (False, True)
        )
        assert plain == secure
        return plain

    rig.apply(*SITES, trusted_proxies=TRUSTED)
    process = rig.process
    assert list_served() == [(BALANCER, False), (STRANGER, False)]
    rig.apply(*SITES, trusted_proxies=TRUSTED, has_proxy_protocol=True)
    assert list_served() == [(BALANCER, True), (STRANGER, False)]
    assert rig.process == process
    read_log(rig, f" {BALANCER} - Received something which does not look like a PROXY protocol header")
    for own_connection in (V2_SIGNATURE + b"\x20\0\0\0", b"PROXY UNKNOWN\r\n"):
        assert send(own_connection, "", HEALTH_PATH).status == 200


def test_certificate_is_ordered_although_the_leader_is_in_the_trusted_range(rig: Rig) -> None:
    rig.apply(*SITES, trusted_proxies=("127.0.0.0/8",), has_proxy_protocol=True)
    results = trio.run(probe_challenge, SystemInternet(), "a.test", ["127.0.0.1"], 80, "token", "THUMB")
    problem = evaluate_probes("a.test", results, {"127.0.0.1"}, 80)
    assert problem is not None and problem.kind is CertificateProblem.PORT_CLOSED
    assert should_order(HostCertificate("a.test"), problem, Instant(1))


def test_client_is_found_in_each_form_of_forwarding_header(rig: Rig) -> None:
    rig.apply(*SITES, trusted_proxies=TRUSTED)
    clients = {
        ("X-Forwarded-For: 192.0.2.1:5000",): "192.0.2.1",
        ("X-Forwarded-For: [2001:db8::1]:5000",): "2001:db8::1",
        ("X-Forwarded-For: [2001:db8::6], [2001:db8::1], 10.0.0.1:80",): "2001:db8::1",
        ("X-Forwarded-For: 192.0.2.1", "X-Forwarded-For: 10.0.0.1"): "192.0.2.1",
        ("X-Real-IP: 192.0.2.1",): "192.0.2.1",
        ("X-Real-IP: 2001:db8::1",): "2001:db8::1",
        ("Forwarded: for=192.0.2.1",): "192.0.2.1",
        ('Forwarded: by=10.0.0.1;For="192.0.2.1:5000";host="a.test"',): "192.0.2.1",
        ('Forwarded: for="[2001:db8::1]:5000";proto=https',): "2001:db8::1",
        (): BALANCER,
    }
    for lines, client in clients.items():
        assert send(b"", "a.test", "/", *lines).seen["x-forwarded-for"] == client, lines
        assert send(b"", "a.test", "/", *lines, peer=STRANGER).seen["x-forwarded-for"] == STRANGER, lines
    for peer, status in ((BALANCER, 200), (STRANGER, 308)):
        assert send(b"", "tls.test", "/", "Forwarded: for=192.0.2.1;proto=https", peer=peer).status == status
    assert send(b"", "tls.test", "/", "Forwarded: proto=https, for=192.0.2.1").status == 308


def test_client_cannot_choose_its_address_through_a_trusted_proxy(rig: Rig) -> None:
    """The client's own address is 192.0.2.1, and it claims 6.6.6.6."""
    rig.apply(*SITES, trusted_proxies=TRUSTED)
    clients = {
        ('X-Forwarded-For: 6.6.6.6, ", 192.0.2.1',): "192.0.2.1",
        ("X-Forwarded-For: 192.0.2.1", "X-Real-IP: 6.6.6.6", "Forwarded: for=6.6.6.6"): "192.0.2.1",
        ("X-Forwarded-For: unknown", "X-Real-IP: 6.6.6.6"): BALANCER,
        ("X-Forwarded-For: 6.6.6.6, unknown, 10.0.0.1",): "10.0.0.1",
        ("X-Real-IP: 6.6.6.6", "X-Real-IP: 192.0.2.1"): "192.0.2.1",
        ("X-Real-IP: 6.6.6.6", "Forwarded: for=192.0.2.1"): BALANCER,
        ("X-Real-IP: 192.0.2.1", "Forwarded: for=6.6.6.6"): BALANCER,
        ("Forwarded: for=6.6.6.6", "Forwarded: for=192.0.2.1"): "192.0.2.1",
        ('Forwarded: for=6.6.6.6;x=", for=192.0.2.1',): "192.0.2.1",
        ("Forwarded: for=6.6.6.6, for=_hidden",): BALANCER,
        ('Forwarded: host="a;for=6.6.6.6;b=";for=192.0.2.1',): "192.0.2.1",
        ('Forwarded: for=192.0.2.1;host="a,for=6.6.6.6"',): BALANCER,
        ('Forwarded: for=192.0.2.1;host="a,6.6.6.6"',): BALANCER,
    }
    for lines, client in clients.items():
        assert send(b"", "a.test", "/", *lines).seen["x-forwarded-for"] == client, lines


def test_forwarded_port_is_the_port_in_the_clients_url(rig: Rig) -> None:
    rig.apply(*SITES, trusted_proxies=TRUSTED, http_port=8080, https_port=8443)
    assert fetch("a.test", port=8080).seen["x-forwarded-port"] == "80"
    assert fetch("a.test", port=8443, tls=True).seen["x-forwarded-port"] == "443"
    assert (
        fetch("a.test:8443", headers={"X-Forwarded-Port": "1"}, port=8443, tls=True).seen["x-forwarded-port"] == "8443"
    )
    for headers, port in (
        ({"X-Forwarded-Proto": "https", "X-Forwarded-Host": "front.test"}, "443"),
        ({"X-Forwarded-Host": "[2001:db8::1]"}, "80"),
        ({"X-Forwarded-Host": "front.test:81"}, "81"),
        ({"X-Forwarded-Port": "82"}, "82"),
    ):
        assert fetch("a.test:8080", headers=headers, port=8080, client=BALANCER).seen["x-forwarded-port"] == port


def test_health_path_is_answered_for_any_host_and_is_neither_logged_nor_counted(rig: Rig) -> None:
    rig.apply(*SITES, make_site("login.test", logins=()), empty_ports=(61000,), has_access_log=True)
    for tls in (False, True):
        for host in ("", "127.0.0.1", "[::1]:80", "unknown.test", "a.test", "allow.test", "tls.test", "login.test"):
            reply = send(b"", host, f"{HEALTH_PATH}?t=1", tls=tls)
            assert (reply.status, reply.body) == (200, b"ok\n"), host
        for method in ("HEAD", "OPTIONS"):
            assert fetch("a.test", HEALTH_PATH, tls=tls, method=method).status == 200
    assert not trio.run(rig.proxy.read_counters)
    assert fetch("a.test", f"{HEALTH_PATH}/more").status == 503
    assert read_log(rig, "/more").count("\n") == 1


def test_redirect_probe_finds_a_loop_but_is_no_failed_request(rig: Rig) -> None:
    rig.apply(*SITES, empty_ports=(61000,))
    assert fetch("tls.test", REDIRECT_PROBE_PATH).headers["location"] == f"https://tls.test{REDIRECT_PROBE_PATH}"
    assert fetch("tls.test", REDIRECT_PROBE_PATH, tls=True).status == 200
    assert fetch("tls.test", "/last", tls=True).status == 503
    assert REDIRECT_PROBE_PATH not in read_log(rig, "/last")
