"""Tests starting, updating, adopting, reloading and stopping the real HAProxy."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import count
from pathlib import Path

import pytest
import trio
import trio.testing
from attrs import evolve

from swarm.ca.server_certificates import SERVED_BYTES_MAX
from swarm.model.specs import RouteProtocol
from swarm.plan.ingress.proxy_map import plan_retirement
from swarm.plan.ingress.proxy_state import SKIPPED_ROUTE_REASON, RouteTarget, Site
from swarm.ports.ingress import haproxy, location, proxy_process
from swarm.ports.ingress.haproxy import HAProxy
from swarm.ports.ingress.proxy import ProxyError
from swarm.ports.ingress.runtime_api import RuntimeApi
from swarm.ports.network.sockets import probe_socket_address
from swarm.ports.network.tools import find_tool
from swarm.ports.storage.task_files import is_memory_backed
from swarm.ports.system import accounts, processes
from swarm.ports.system.accounts import resolve_account
from tests.ports.ingress.rig import (
    TIMEOUT_S,
    Rig,
    fetch,
    fetch_certificate_label,
    make_certificate,
    make_site,
    make_state,
    wait_until,
)

needs_haproxy = pytest.mark.needs("netns", "haproxy")
DEFAULT_LABEL = "swarm ingress default certificate"


def kill_proxy(rig: Rig) -> None:
    process = rig.process
    processes.signal_process(process.id, signal.SIGKILL)
    trio.run(processes.wait_for_exit, process.id)


def open_websocket(host: str) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", 80), TIMEOUT_S)
    upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="
    connection.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n{upgrade}\r\n\r\n".encode())
    assert connection.recv(4096).startswith(b"HTTP/1.1 101")
    return connection


@needs_haproxy
def test_proxy_drops_root_keeps_keys_in_memory_and_leaves_nothing(rig: Rig) -> None:
    assert not trio.run(rig.proxy.restore)
    rig.apply(make_site("a.test"), make_certificate("a.test", "a"))
    process = rig.process
    assert "\nUid:\t0" not in Path(f"/proc/{process.id.pid}/status").read_text()
    assert processes.stat(process.id.pid).session != os.getsid(0)
    assert is_memory_backed(rig.directory)
    assert [path.stat().st_mode & 0o777 for path in rig.directory.rglob("*.pem")] == [0o600, 0o600]
    rig.restart_daemon()
    trio.run(rig.proxy.stop)
    assert not process.is_alive
    assert rig.directory is None
    assert trio.run(rig.proxy.read_counters) == ()


@needs_haproxy
def test_stop_with_processes_flag_ends_the_proxy(rig: Rig) -> None:
    rig.apply(make_site("a.test"))
    process = rig.process
    subprocess.run([sys.executable, "-m", "swarm", "stop", "--processes", "--state-dir", rig.state_dir], check=True)
    assert not process.is_alive


@needs_haproxy
def test_certificates_are_added_renewed_and_removed(rig: Rig) -> None:
    first = make_certificate("a.test", "first", "b.test")
    rig.apply(first)
    process = rig.process
    assert [fetch_certificate_label(host) for host in ("a.test", "b.test", None)] == ["first", *[DEFAULT_LABEL] * 2]
    others = make_certificate("*.a.test", "wild"), make_certificate("x.a.test", "exact", "b.test")
    assert rig.apply(make_certificate("a.test", "second"), *others) == {}
    hosts = ("a.test", "x.a.test", "y.a.test", "b.test")
    assert [fetch_certificate_label(host) for host in hosts] == ["second", "exact", "wild", DEFAULT_LABEL]
    rig.apply(others[0])
    assert [fetch_certificate_label(host) for host in hosts] == [DEFAULT_LABEL, "wild", "wild", DEFAULT_LABEL]
    assert len(list(rig.directory.glob("certificates/*"))) == 1
    assert rig.process == process


@needs_haproxy
def test_largest_chain_that_the_leader_accepts_is_loaded_without_a_restart(rig: Rig) -> None:
    rig.apply(make_site("a.test"))
    process, issuer = rig.process, make_certificate("ca.test", "issuer").chain
    for label in ("added", "renewed"):
        leaf = make_certificate("a.test", label)
        copies = (SERVED_BYTES_MAX - len(leaf.chain) - len(leaf.key)) // len(issuer) + 1
        assert rig.apply(evolve(leaf, chain=leaf.chain + issuer * copies)) == {}
        assert fetch_certificate_label("a.test") == label
    assert rig.process == process


@needs_haproxy
def test_unusable_certificate_blocks_no_other_and_keeps_the_old_one(rig: Rig) -> None:
    good, other = make_certificate("a.test", "good"), make_certificate("c.test", "other")
    mismatched = evolve(make_certificate("b.test", "bad"), key=good.key)
    assert rig.apply(good, mismatched, other).keys() == {"b.test"}  # before HAProxy has started
    bad_renewal = evolve(make_certificate("a.test", "bad"), key=other.key)
    for _ in range(2):
        refused = rig.apply(bad_renewal, mismatched, evolve(other, chain="junk"))
        assert refused.keys() == {"a.test", "b.test", "c.test"}
    for _ in range(2):
        assert [fetch_certificate_label(f"{name}.test") for name in "abc"] == ["good", DEFAULT_LABEL, "other"]
        kill_proxy(rig)
        assert trio.run(rig.proxy.restore)
    assert rig.apply(make_certificate("b.test", "fixed")) == {}
    assert fetch_certificate_label("b.test") == "fixed"


@needs_haproxy
def test_skipped_routes_are_reported_and_block_no_other(rig: Rig) -> None:
    sites = make_site("a.test", 61000, RouteTarget("/a b", 61000)), make_site("B.test"), make_site("c.test")
    for _ in range(2):
        assert rig.apply(*sites) == dict.fromkeys(("a.test", "B.test"), SKIPPED_ROUTE_REASON)
    assert fetch("a.test").status == fetch("c.test").status == 200
    assert rig.apply(make_site("a.test")) == {}


@needs_haproxy
def test_later_daemon_adopts_the_proxy_or_restarts_it_from_its_files(rig: Rig) -> None:
    items = make_site("a.test"), make_certificate("a.test", "a")
    rig.apply()
    rig.apply(*items)
    process = rig.process
    rig.restart_daemon()
    assert trio.run(rig.proxy.restore)
    rig.apply(*items)
    assert rig.process == process

    kill_proxy(rig)
    trio.run(rig.proxy.wait_for_exit)
    process.socket.with_suffix(".pid").write_text(str(os.getpid()))  # another process has reused the PID
    rig.restart_daemon()
    assert trio.run(rig.proxy.restore)
    assert (fetch("a.test").status, fetch_certificate_label("a.test")) == (200, "a")

    shutil.rmtree(rig.directory)
    rig.apply(make_site("b.test"))
    assert fetch("b.test").status == 200


@needs_haproxy
@pytest.mark.parametrize("does_daemon_die", [True, False])
def test_interrupted_apply_is_repaired(rig: Rig, monkeypatch: pytest.MonkeyPatch, does_daemon_die: bool) -> None:
    old = make_site("a.test"), make_certificate("a.test", "old"), make_certificate("c.test", "c")
    new = make_site("a.test", logins=()), make_site("b.test"), *map(make_certificate, ("a.test", "b.test"), "nn")
    send = RuntimeApi._send
    rig.apply(*old)
    for limit in count():
        sent = count()

        async def send_until_limit(*arguments: object, sent: count = sent, limit: int = limit) -> str:
            reply = await send(*arguments)
            if next(sent) == limit:
                raise ProxyError("interrupted")
            return reply

        with monkeypatch.context() as patch:
            patch.setattr(RuntimeApi, "_send", send_until_limit)
            try:
                rig.apply(*new)
                break
            except ProxyError:
                pass
        if does_daemon_die:
            rig.restart_daemon()
        assert rig.apply(*old) == {}
        assert [fetch(host).status for host in ("a.test", "b.test")] == [200, 404], limit
        assert [fetch_certificate_label(f"{name}.test") for name in "abc"] == ["old", DEFAULT_LABEL, "c"], limit
    assert limit > 10


@needs_haproxy
def test_host_is_never_open_while_its_rules_change(rig: Rig) -> None:
    many = [make_site(f"{number}.test") for number in range(300)]
    states = [
        [make_site("a.test", logins=("A" * 64,))],
        [make_site("a.test", 61000, RouteTarget("/x", 61000), allow=("192.0.2.0/24",))],
        [make_site("a.test", logins=("B" * 64,)), *many],  # replaces the whole map
        [Site("a.test", (RouteTarget("/x", 61000),), has_tls=False, logins=())],
    ]
    rig.apply(make_site("*.test"), *states[0])
    is_done = threading.Event()

    def collect_statuses() -> set[int]:
        statuses = {fetch("a.test", "/x").status}
        while not is_done.is_set():
            statuses.add(fetch("a.test", "/x").status)
        return statuses

    with ThreadPoolExecutor() as pool:
        statuses = pool.submit(collect_statuses)
        try:
            for sites in states * 3:
                rig.apply(make_site("*.test"), *sites)
        finally:
            is_done.set()
        assert statuses.result() <= {401, 403}


@needs_haproxy
def test_reload_keeps_websockets_and_is_not_an_exit(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.apply(make_site("a.test"))
    first = rig.process

    async def change_port() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rig.proxy.wait_for_exit)
            await rig.proxy.apply(make_state(make_site("a.test"), https_port=8443))
            websocket.sendall(b"frame")
            assert websocket.recv(100) == b"frame"
            websocket.close()
            await processes.wait_for_exit(first.id)
            await trio.testing.wait_all_tasks_blocked()
            assert nursery.child_tasks
            nursery.cancel_scope.cancel()

    with open_websocket("a.test") as websocket:
        trio.run(change_port)
    assert fetch("a.test").status == fetch("a.test", port=8443, tls=True).status == 200

    # Simulate an upgrade of swarm that changes the configuration template. The new process reads its map from the files.
    second = rig.process
    pid_file = second.socket.with_suffix(".pid")
    monkeypatch.setattr(haproxy, "TEMPLATE_DIGEST", "newer")
    rig.restart_daemon()
    rig.apply(make_site("b.test"), https_port=8443)
    trio.run(processes.wait_for_exit, second.id)
    assert fetch("b.test").status == 200
    assert rig.process != second
    assert not pid_file.exists()


@needs_haproxy
def test_idle_connection_does_not_keep_the_rules_from_before_a_reload(rig: Rig) -> None:
    rig.apply(make_site("a.test"))
    with closing(HTTPConnection("127.0.0.1", 80, TIMEOUT_S)) as connection:
        connection.request("GET", "/", headers={"Host": "a.test"})
        connection.getresponse().read()
        rig.apply(make_site("a.test"), https_port=8443)
        assert connection.sock.recv(1) == b""


@needs_haproxy
def test_replaced_process_sheds_busy_connections_and_then_refuses_requests(rig: Rig) -> None:
    rig.apply(make_site("a.test"))
    api = RuntimeApi(rig.process.socket)
    trio.run(api.edit_map, [plan_retirement(time.time() + 3600)])
    reply = fetch("a.test")
    assert (reply.status, reply.headers["connection"]) == (200, "close")
    open_websocket("a.test").close()
    trio.run(api.replace_map, {plan_retirement(1).key: plan_retirement(1).value})
    assert fetch("a.test").status == 421


@needs_haproxy
def test_reload_gives_the_replaced_process_its_deadline(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.apply(make_site("a.test"))
    with monkeypatch.context() as patch:
        patch.setattr(haproxy, "STALE_RULES_S_MAX", -60)
        patch.setattr(haproxy, "DRAIN_S", 0)
        patch.setattr(haproxy, "_retire_process", lambda _: None)  # only the old process listens on port 80
        rig.apply(make_site("a.test"), http_port=8080)
    assert (fetch("a.test").status, fetch("a.test", port=8080).status) == (421, 200)


@needs_haproxy
@pytest.mark.parametrize("protocol", RouteProtocol)
@pytest.mark.parametrize("has_successor", [True, False], ids=["successor has a relay", "relay is gone"])
def test_connection_opened_before_a_reload_is_served(rig: Rig, protocol: RouteProtocol, has_successor: bool) -> None:
    rig.serve(61001, is_h2c=protocol is RouteProtocol.H2C)
    site = Site("a.test", (RouteTarget("", 61001, protocol=protocol),), has_tls=False)
    rig.apply(site)
    replaced = rig.process
    with closing(HTTPConnection("127.0.0.1", 80, TIMEOUT_S)) as connection:
        connection.connect()
        assert fetch("a.test").status == 200  # So the earlier connection has been accepted too.
        if has_successor:
            rig.apply(site, https_port=8443)
        else:  # This is what protocol 12 does, whose own proxy has no relay.
            trio.run(RuntimeApi(replaced.socket).edit_map, [plan_retirement(time.time() + 3600)])
            processes.signal_process(replaced.id, signal.SIGUSR1)
            wait_until(lambda: probe_socket_address("tcp://127.0.0.1:80"))
        connection.request("POST", "/", "order", {"Host": "a.test"})
        response = connection.getresponse()
        assert response.status == 200
        assert b"swarm-" not in response.read()


@needs_haproxy
def test_proxy_starts_again_after_an_interrupted_stop(rig: Rig) -> None:
    async def interrupt_stop() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rig.proxy.stop)
            while process.is_serving or probe_socket_address("tcp://127.0.0.1:80") == "":
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    rig.apply(make_site("a.test"))
    process = rig.process
    with open_websocket("a.test"):  # keeps the old process alive
        trio.run(interrupt_stop)
        rig.apply(make_site("b.test"))
        assert fetch("b.test").status == 200


@needs_haproxy
def test_port_in_use_is_reported_even_if_it_could_be_shared(rig: Rig) -> None:
    with socket.create_server(("0.0.0.0", 8080), reuse_port=True):
        with pytest.raises(ProxyError, match=r"^port 8080 is in use$"):
            rig.apply(make_site("a.test"), http_port=8080)
        rig.apply(make_site("a.test"))
        with pytest.raises(ProxyError, match=r"^port 8080 is in use$"):
            rig.apply(make_site("a.test", logins=()), http_port=8080)
        assert fetch("a.test").status == 401  # the old port is still served, with the new rules
    rig.apply(make_site("a.test"), http_port=8080)
    assert fetch("a.test", port=8080).status == 200


@needs_haproxy
def test_replaced_binary_is_noticed_and_reloaded(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    original, binary = find_tool("haproxy"), rig.state_dir / "haproxy"
    shutil.copy(original, binary)
    monkeypatch.setenv("PATH", f"{rig.state_dir}:{os.environ['PATH']}")
    monkeypatch.setattr(proxy_process, "probe_ipv6", lambda: False)
    rig.apply(make_site("a.test"))
    assert not rig.proxy.is_binary_replaced()
    binary.unlink()
    assert rig.proxy.is_binary_replaced()
    rig.apply(make_site("a.test"))
    assert not rig.proxy.is_binary_replaced()
    assert fetch("a.test").status == 200


def install_wrapper(rig: Rig, monkeypatch: pytest.MonkeyPatch, script: str) -> tuple[str, Path]:
    """Make HAProxy start through a shell script, and prefer a copy of libssl. Return the library's two paths."""
    real, wrapper = find_tool("haproxy"), rig.state_dir / "haproxy"
    original = re.findall(r"=> (\S+/libssl\S+)", subprocess.check_output(["ldd", real], text=True))[0]
    copy = Path(shutil.copy(original, rig.state_dir))
    script = script.format(haproxy=f'LD_PRELOAD={copy} {real} "$@"', original=original, copy=copy)
    wrapper.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{script}\n")
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{rig.state_dir}:{os.environ['PATH']}")
    return original, copy


@needs_haproxy
def test_replaced_library_is_reloaded_once_and_no_request_is_lost(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    original, copy = install_wrapper(rig, monkeypatch, "{haproxy}")
    rig.apply(make_site("a.test"))
    is_done = threading.Event()

    def collect_statuses() -> set[int]:
        return {fetch("a.test").status for _ in iter(is_done.is_set, True)}

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(collect_statuses) for _ in range(3)]
        try:
            os.replace(shutil.copy(original, f"{copy}.dpkg-new"), copy)
            assert rig.proxy.is_binary_replaced()
            for _ in range(3):
                rig.apply(make_site("a.test"))
        finally:
            is_done.set()
        assert [client.result() for client in clients] == [{200}] * 3
    assert (rig.process.number, rig.process.is_binary_replaced) == (2, False)


@needs_haproxy
def test_library_that_every_start_deletes_causes_no_reload(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    install_wrapper(rig, monkeypatch, "cp {original} {copy}; {haproxy}; rm {copy}")
    for _ in range(3):
        rig.apply(make_site("a.test"))
    assert (rig.process.number, rig.process.is_binary_replaced) == (1, True)


@needs_haproxy
def test_two_nodes_share_a_host_and_paths_may_be_long(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    root = Path("/dev/shm") / f"{rig.space.name}-{'x' * 120} %$"
    other = HAProxy(rig.state_dir / "other", netns_prefix=rig.space.inside)
    rig.apply(make_site("a.test"))
    with monkeypatch.context() as patch:
        patch.setattr(location, "list_task_file_roots", lambda state_dir, _: (root, state_dir))
        try:
            for host in ("old.test", "b.test"):
                trio.run(other.apply, make_state(make_site(host), http_port=8080, https_port=8443 + len(host)))
            trio.run(other.apply, make_state(make_site("b.test"), make_site("c.test"), http_port=8080, https_port=8449))
            assert [fetch(f"{name}.test", port=8080).status for name in "abc"] == [404, 200, 200]
        finally:
            trio.run(other.stop)
            root.rmdir()
    assert fetch("a.test").status == 200


@pytest.mark.parametrize("version", [None, "HA-Proxy version 2.2.9-2", "HAProxy version 2.4.24"])
def test_missing_or_old_haproxy_names_the_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str | None
) -> None:
    binary = tmp_path / "haproxy"
    binary.write_text(f"#!/bin/sh\necho {version}\n")
    binary.chmod(0o755)
    monkeypatch.setattr(proxy_process, "find_tool", lambda _: version and str(binary))
    with pytest.raises(ProxyError, match=r"^apt-get install haproxy \(2.6 or newer\)$"):
        trio.run(HAProxy(tmp_path).apply, make_state())
    assert location.find_proxy_directory(tmp_path, "") is None


def test_proxy_never_shares_the_user_nobody_with_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts, "can_switch_user", lambda: True)
    monkeypatch.setattr(accounts, "resolve_account", lambda user: resolve_account(user.replace("haproxy", "missing")))
    assert not {0, 65534} & set(proxy_process.choose_account())


def test_keys_are_never_written_to_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_process, "find_binary", lambda: sys.executable)
    monkeypatch.setattr(location, "is_memory_backed", lambda _: False)
    with pytest.raises(ProxyError, match="no memory file system"):
        trio.run(HAProxy(tmp_path).apply, make_state(make_certificate("a.test", "a")))
    assert not any(tmp_path.iterdir())


def write_log(log: Path, data: bytes) -> None:
    """Pass the data to a new log writer, and wait until that writer has exited."""
    with proxy_process.open_log_pipe(log) as descriptor:
        (writer,) = [
            process.id
            for process in processes.iter_processes()
            if os.fsencode(log) in processes.read_command_line(process.id.pid)
        ][:1]
        os.write(descriptor, data)
    trio.run(processes.wait_for_exit, writer)


UUTILS_DD = """#!/bin/sh
case "$*" in *conv=*) exec {dd} ibs=4096 obs=4096 count=1024 ;; esac
{dd} "$@"
[ ! -f /dev/stdout ] || : >/dev/stdout
"""
"""A stand-in for the `dd` of uutils, which truncates its output file, or with `conv=notrunc` writes only full blocks."""


def test_log_is_neither_delayed_nor_truncated_by_the_dd_of_uutils(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, dd = tmp_path / "proxy.log", tmp_path / "dd"
    dd.write_text(UUTILS_DD.format(dd=shutil.which("dd")))
    dd.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    log.touch()
    with proxy_process.open_log_pipe(log) as descriptor:
        os.write(descriptor, b"first\nsecond\n")
        wait_until(lambda: log.read_bytes() == b"first\nsecond\n")
    wait_until(lambda: not proxy_process.find_log_writers(log))
    write_log(log, b"last\n")
    assert log.read_bytes() == b"first\nsecond\nlast\n"


def test_log_is_rotated_without_the_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_process, "LOG_ROTATION_BYTES", 1000)
    log, line = tmp_path / "proxy.log", b"x" * 99 + b"\n"
    write_log(log, line * 150_000 + b"last\n")
    kept = (tmp_path / "proxy.log.1").read_bytes() + (log.read_bytes() if log.exists() else b"")
    assert len(kept) < 9 << 20
    assert kept.replace(line, b"") == b"last\n"
