"""Tests how the real HAProxy applies route options, scopes of access rules, and maintenance pages."""

from __future__ import annotations

import socket
import threading
import time
from base64 import b64encode

import pytest
from attrs import evolve

from swarm.model.ingress.maintenance import PAGE_BYTES_MAX, prepare_page
from swarm.plan.ingress import proxy_config
from swarm.plan.ingress.logins import hash_login
from swarm.plan.ingress.proxy_route_rules import CLIENT_TIMEOUT_MS
from swarm.plan.ingress.proxy_state import RouteTarget, Site
from tests.ports.ingress.rig import TIMEOUT_S, Rig, fetch, make_site

pytestmark = pytest.mark.needs("netns", "haproxy")

LOGIN = {"Authorization": f"Basic {b64encode(b'ann:one').decode()}"}
COVERED = (
    "/admin /admin/ /admin/x /admin?x /ADMIN /Admin/x //admin ///admin /%61dmin /%41DMIN /%2561dmin /%252561dmin "
    "/%25%36%31dmin /x/../admin /x/%2e%2e/admin /x/..%2fadmin /x/..;/admin /x/.%2E/admin /x/%252e%252e/admin /./admin "
    "/././admin /.//./admin /%2e/admin /admin;x /admin;x/y /admin%3bx /;x/admin /.;x/admin /;%2fx/admin /%2fadmin "
    "/admin%2fx /%5cadmin /admin%5cx /\\admin /admin\\x /admin.json /admin. /admin%20 /admin%00 /ad%09min /admin%3fx "
    "/admin%23x //host/admin /\\host/admin /%u0061dmin /admin/% /admin/../x /adm%C4%B1n /x%3f/../admin /x/..%20/admin "
    "/2561/%25/../../admin /%2561dmin/%25 /a/kiosk /a//kiosk/x /a/./kiosk /a;x/kiosk /a/%E2%84%AAio%C5%BFk "
    "http://a.test/admin"
)
UNCOVERED = (
    "/ /shop /administrator /admin-x /x/admin /a /a/kiosks /?next=/admin /x?a=%zz/../admin //static/app.css /a%20b "
    "/caf%C3%A9 /100%25 /img/https%253A%252F%252Fx /a;jsessionid=1 /a..b /x/a%3Bb%20c /.admin /a%2Fb /c++"
)


def test_scope_covers_every_spelling_of_its_paths_and_no_other_path(rig: Rig) -> None:
    rig.apply(make_site("a.test", allow=("127.0.0.7/32",), allow_scope=("/a/kiosk", "/admin")))
    assert {path: status for path in COVERED.split() if (status := fetch("a.test", path).status) != 403} == {}
    assert {path: status for path in UNCOVERED.split() if (status := fetch("a.test", path).status) != 200} == {}
    for padding in ("/", "/.", "/;", "/%20", ";"):
        assert fetch("a.test", f"/{padding * (12_000 // len(padding))}/admin").status == 403
    assert fetch("a.test", "/%61dmin;x", client="127.0.0.7").seen["path"] == "/%61dmin;x"
    assert "x-original-url" not in fetch("a.test", "/", {"X-Original-URL": "/admin"}).seen


@pytest.mark.parametrize(
    ("allow_scope", "login_scope", "statuses"),
    [
        (("/a",), (), (401, 403, 403, 401)),
        ((), ("/a",), (403, 403, 403, 403)),
        (("/a/b",), ("/a",), (200, 401, 403, 200)),
        (("/a",), ("/a/b", "/c"), (200, 403, 403, 401)),
        (("/a", "/not valid"), ("/a",), (403, 403, 403, 403)),
    ],
)
def test_each_rule_has_its_own_scope(
    rig: Rig, allow_scope: tuple[str, ...], login_scope: tuple[str, ...], statuses: tuple[int, ...]
) -> None:
    site = make_site("*.a.test", allow=("127.0.0.7/32",), logins=(hash_login(b"ann:one"),))
    rig.apply(evolve(site, allow_scope=allow_scope, login_scope=login_scope))
    paths = ("/", "/a", "/a/b", "/c")
    assert tuple(fetch("x.a.test", path).status for path in paths) == statuses
    assert {fetch("x.a.test", path, LOGIN, client="127.0.0.7").status for path in paths} == {200}


def test_prefix_is_stripped_and_announced(rig: Rig) -> None:
    targets = [RouteTarget(path, 61000, strips_prefix=True) for path in ("/api", "/v1.0/c++")]
    rig.apply(make_site("a.test", 61000, *targets, RouteTarget("/kept", 61000)))
    for path, seen, prefix in (
        ("/api", "/", "/api"),
        ("/api/", "/", "/api"),
        ("/api?a=/api&b=%2F", "/?a=/api&b=%2F", "/api"),
        ("/api/api/a%2Fb/|/?q", "/api/a%2Fb/|/?q", "/api"),
        ("/api//other.test/x", "/other.test/x", "/api"),
        ("/api/\\other.test/x", "/other.test/x", "/api"),
        ("/v1.0/c++/x", "/x", "/v1.0/c++"),
        ("/apis", "/apis", None),
        ("/api%2Fx", "/api%2Fx", None),
        ("/kept/x", "/kept/x", None),
    ):
        request = fetch("a.test", path, {"X-Forwarded-Prefix": "/forged"}).seen
        assert (request["path"], request.get("x-forwarded-prefix")) == (seen, prefix)
    assert fetch("a.test", "/api/../x").status == 400


def test_timeout_applies_only_to_its_route(rig: Rig) -> None:
    released = threading.Event()
    rig.serve(61001).on_request = lambda path: released.wait(TIMEOUT_S) if path == "/short" else time.sleep(0.5)
    rig.apply(make_site("a.test", 61001, RouteTarget("/short", 61001, timeout_s=0.2)))
    assert (fetch("a.test", "/short").status, fetch("a.test", "/").status) == (504, 200)
    released.set()


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("compresses", [False, True])
def test_timeout_limits_the_wait_for_a_task(rig: Rig, method: str, compresses: bool) -> None:
    rig.apply(Site("a.test", (RouteTarget(port=61001, timeout_s=0.2, compresses=compresses),), has_tls=False))
    assert fetch("a.test", method=method).status == 504


def test_timeout_outlasts_the_defaults_while_the_request_is_open(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    template, default = proxy_config._TEMPLATE, f"{CLIENT_TIMEOUT_MS // 60_000}m"
    for setting in (f"timeout client {default}", f"timeout server {default}", f"gt {CLIENT_TIMEOUT_MS}"):
        assert setting in template
        template = template.replace(setting, f"{setting.rpartition(' ')[0]} 500")
    monkeypatch.setattr(proxy_config, "_TEMPLATE", template)
    rig.serve(61001).on_request = lambda path: time.sleep(1.2)
    rig.apply(make_site("a.test", 61000, RouteTarget("/long", 61001, timeout_s=TIMEOUT_S)))
    for headers in ({}, {"Content-Length": "9"}):
        assert fetch("a.test", "/long", headers, method="POST").status == 200


def test_timeout_ends_an_idle_websocket(rig: Rig) -> None:
    rig.apply(Site("a.test", (RouteTarget(port=61000, timeout_s=2),), has_tls=False))
    with socket.create_connection(("127.0.0.1", 80), TIMEOUT_S) as client:
        client.sendall(
            b"GET / HTTP/1.1\r\nHost: a.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        assert client.makefile("rb").read().startswith(b"HTTP/1.1 101")


def test_maintenance_page_answers_all_requests_but_challenges(rig: Rig) -> None:
    start = '<p>%[src] 100% "é" \\ ; $HOME\t#'
    page = prepare_page((start + "ü" * ((PAGE_BYTES_MAX - len(start.encode())) // 2)).encode())
    site = make_site("a.test", has_tls=True, answers_challenges=True)
    private = make_site("private.test", allow=("192.0.2.0/24",), maintenance_page="<p>secret")
    for applied in ("<p>short", page):
        rig.apply(evolve(site, maintenance_page=applied), private, make_site("b.test"), thumbprint="print")
        process, reply = rig.process, fetch("a.test", "/x", tls=True, method="POST")
        assert (reply.status, reply.body.decode()) == (503, applied)
    headers = [reply.headers[name] for name in ("Retry-After", "Cache-Control", "Content-Type")]
    assert headers == ["300", "no-store", "text/html; charset=utf-8"]
    assert fetch("a.test", "/.well-known/acme-challenge/token").body == b"token.print"
    assert [fetch(host).status for host in ("a.test", "b.test", "private.test")] == [308, 200, 403]
    rig.restart_daemon()  # a new daemon replaces the whole map
    rig.apply(*(make_site(f"{n}.test", maintenance_page=f"{n}{page[3:]}") for n in range(3)), site)
    assert (fetch("2.test").body.decode(), fetch("a.test", tls=True).status) == (f"2{page[3:]}", 200)
    assert rig.process == process
