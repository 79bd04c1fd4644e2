"""Tests that a task's failure reaches real clients as one logged failure, and that either side's end reaches the other.

curl and Chromium send a request again if a reused connection closes or an HTTP/2 stream is refused.
"""

from __future__ import annotations

import os
import socket
import subprocess
from contextlib import suppress
from itertools import product
from pathlib import Path

import pytest
import trio

from swarm.model.specs import RouteProtocol
from swarm.plan.ingress.proxy_state import RouteTarget, Site
from swarm.ports.ingress.proxy_process import find_binary
from tests.commands.ui.browser import open_page
from tests.ports.ingress.faulty_task import FaultyTask, Moment
from tests.ports.ingress.rig import TIMEOUT_S, Rig, fetch, make_site, wait_until

pytestmark = pytest.mark.needs("netns", "haproxy")

both_protocols = pytest.mark.parametrize("protocol", list(RouteProtocol))
UPLOAD_BYTES = 20_000_000
"""More than all buffers between the client and the task can hold."""


def serve_faulty_task(rig: Rig, protocol: RouteProtocol) -> FaultyTask:
    task = rig.serve(61001, is_h2c=protocol is RouteProtocol.H2C, kind=FaultyTask)
    rig.apply(Site("a.test", (RouteTarget(port=61001, protocol=protocol),), has_tls=False))
    return task


def send(path: str, body: Path | None, version: str, *, is_reused: bool) -> tuple[int, int]:
    """Send a POST with curl, or a GET if there is no body, after other requests if `is_reused`. Return the status and
    curl's exit code.
    """
    options = ["-sk", version, "--noproxy", "*", "-m", str(TIMEOUT_S), "-o", "/dev/null", "-H", "Expect:"]
    options += ["--resolve", "a.test:443:127.0.0.1"]
    # Each of the proxy's threads has its own pool, and so has the relay.
    first = (
        [*options, *(["-d", ""] if body else []), f"https://a.test/first[0-{2 * os.cpu_count()}]", "--next"]
        if is_reused
        else []
    )
    command = ["curl", *first, *options, "-w", "%{http_code}", f"https://a.test{path}"]
    command += ["--data-binary", f"@{body}"] if body else []
    result = subprocess.run(command, capture_output=True, check=False)
    return int(result.stdout), result.returncode


def assert_ran_once_and_logged(rig: Rig, task: FaultyTask, path: str) -> None:
    wait_until(lambda: rig.read_log(path))
    assert (task.runs[path], len(rig.read_log(path))) == (1, 1), path


@pytest.mark.needs("curl")
@both_protocols
@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_failure_at_any_moment_is_reported_once(rig: Rig, protocol: RouteProtocol, version: str) -> None:
    task = serve_faulty_task(rig, protocol)
    small, large = rig.state_dir / "small", rig.state_dir / "large"
    small.write_bytes(b"x"), large.write_bytes(bytes(UPLOAD_BYTES))
    for moment, ending, is_reused in product(Moment, ("close/slowly", "reset/at-once"), (False, True)):
        for body in (small, large) if moment in (Moment.BEFORE_READING, Moment.MID_UPLOAD) else (small,):
            path = f"/{moment}/{ending}/{is_reused}/{body.name}"
            status, exit_code = send(path, body, version, is_reused=is_reused)
            # The status cannot change once it is sent, and a client that is still sending may see only a reset.
            assert status == 502 or (exit_code and moment not in (Moment.BEFORE_HEADERS, Moment.MID_HEADERS)), path
            assert_ran_once_and_logged(rig, task, path)


@pytest.mark.needs("curl")
@both_protocols
def test_failure_on_a_reused_connection_to_the_task_is_reported_once(rig: Rig, protocol: RouteProtocol) -> None:
    task = serve_faulty_task(rig, protocol)
    for attempt in range(100):  # until the requests fall into one time slot
        path = f"/{Moment.BEFORE_HEADERS}/close/{attempt}"
        assert send(path, Path("/dev/null"), "--http2", is_reused=True) == (502, 0)
        assert_ran_once_and_logged(rig, task, path)
        if path in task.reused:
            break
    assert path in task.reused


@pytest.mark.needs("curl")
@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
@pytest.mark.parametrize("state", ["plain", "compressed", "mixed"])
def test_failed_get_never_looks_complete(rig: Rig, version: str, state: str) -> None:
    task = rig.serve(61001, kind=FaultyTask)
    site = Site("a.test", (RouteTarget(port=61001, compresses=state == "compressed"),), has_tls=False)
    rig.apply(site, mixed_ports=(61001,) if state == "mixed" else ())
    moments = Moment.BEFORE_READING, Moment.BEFORE_HEADERS, Moment.MID_HEADERS, Moment.MID_BODY
    for moment, ending, is_reused in product(moments, ("close/slowly", "reset/at-once"), (False, True)):
        path = f"/{moment}/{ending}/{is_reused}"
        status, exit_code = send(path, None, version, is_reused=is_reused)
        assert status == 502 or exit_code, path
        # If the task closes a reused connection without a response, the client may be asked to repeat the request.
        if moment is Moment.MID_BODY or not is_reused:
            assert status == 502 or moment is Moment.MID_BODY, path
            assert_ran_once_and_logged(rig, task, path)


@pytest.mark.needs("curl")
@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_get_whose_reused_connection_dies_is_repeated_by_the_client_or_logged(rig: Rig, version: str) -> None:
    task = rig.serve(61001, kind=FaultyTask)
    rig.apply(make_site("a.test", 61001))
    for attempt in range(100):  # until the requests fall into one time slot
        path = f"/{Moment.BEFORE_HEADERS}/close/{attempt}"
        outcome = send(path, None, version, is_reused=True)
        if path in task.reused:
            break
    assert path in task.reused
    if b"version 2." in subprocess.check_output([find_binary(), "-v"]):
        assert outcome == (502, 0)
        assert_ran_once_and_logged(rig, task, path)
    else:
        assert task.runs[path] > 1


def test_post_that_offers_an_upgrade_is_not_repeated_like_a_websocket_handshake(rig: Rig) -> None:
    task = serve_faulty_task(rig, RouteProtocol.H2C)
    task.accept_both_protocols()
    path = f"/{Moment.BEFORE_HEADERS}/close/"
    assert fetch("a.test", path, {"Upgrade": "websocket"}, method="POST").status == 502
    assert_ran_once_and_logged(rig, task, path)


@pytest.mark.needs("browser")
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_chromium_does_not_repeat_a_failed_request(rig: Rig, scheme: str) -> None:
    task = serve_faulty_task(rig, RouteProtocol.HTTP)
    flags = "--ignore-certificate-errors", "--no-proxy-server", "--host-resolver-rules=MAP a.test 127.0.0.1"
    # Over HTTP/1.1, Chromium reads nothing until it has sent the whole body, and HAProxy 3.0.11 stops reading it.
    upload_bytes = UPLOAD_BYTES if scheme == "https" else 50_000

    async def post_from_page() -> None:
        async with open_page(f"{scheme}://a.test/", *flags, netns_prefix=rig.space.inside) as page:
            await page.until("location.host === 'a.test'")
            for moment in Moment:
                path, size = f"/{moment}/close/slowly/", upload_bytes if moment is Moment.MID_UPLOAD else 1
                outcome = await page.run(f"""
                    fetch('/first').then(() => fetch('{path}', {{method: 'POST', body: new Uint8Array({size})}}))
                        .then(response => response.text().then(() => response.status)).catch(() => 'error')
                """)
                assert outcome == 502 or (outcome == "error" and moment in (Moment.MID_UPLOAD, Moment.MID_BODY)), path
                assert_ran_once_and_logged(rig, task, path)

    trio.run(post_from_page)


@pytest.mark.parametrize("response", [b"", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"])
def test_client_that_leaves_ends_its_request_at_the_task(rig: Rig, response: bytes) -> None:
    rig.apply(make_site("a.test", 61001))
    with socket.create_server(("0.0.0.0", 61001)) as listener, socket.create_connection(("127.0.0.1", 80)) as client:
        client.sendall(b"GET /left HTTP/1.1\r\nHost: a.test\r\n\r\n")
        with listener.accept()[0] as connection:
            assert b"swarm-" not in connection.recv(4096)
            connection.sendall(response)
            if response:
                assert b"swarm-" not in client.recv(4096)
            client.close()
            connection.settimeout(TIMEOUT_S)
            with suppress(ConnectionResetError):
                assert connection.recv(1) == b""
    assert [route.server_errors for route in trio.run(rig.proxy.read_counters)] == [0]


def test_upload_that_the_client_breaks_off_does_not_look_complete(rig: Rig) -> None:
    rig.apply(make_site("a.test", 61001))
    with socket.create_server(("0.0.0.0", 61001)) as listener, socket.create_connection(("127.0.0.1", 80)) as client:
        client.sendall(b"POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npart\r\n")
        with listener.accept()[0] as connection:
            connection.settimeout(TIMEOUT_S)
            request = b""
            with suppress(ConnectionResetError):
                while not request.endswith(b"\r\n0\r\n\r\n") and (data := connection.recv(4096)):
                    request += data
                    if b"part" in request:
                        client.close()
    assert request.endswith(b"part\r\n")
