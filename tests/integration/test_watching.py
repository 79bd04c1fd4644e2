"""Tests for `swarm ui` and `swarm top` against a real daemon."""

from __future__ import annotations

import json
import os
import pty
import re
import select
import signal
import subprocess
import termios
import time
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until
from tests.integration.services import run_in_background

pytestmark = pytest.mark.integration

WAIT_S = 240.0


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Start one manager with one service."""
    with local_cluster() as found:
        found.start("m")
        found.run("svc", "create", "--name", "web", "--", "sh", "-c", "echo hello; sleep 600", node="m")
        yield found


def test_swarm_ui_link_serves_the_cluster_until_the_command_exits(cluster: LocalCluster) -> None:
    command = [*cluster.build_command(), "ui", "--socket", cluster.socket("m")]
    with run_in_background(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as ui:
        assert ui.stdout is not None
        site, _, key = ui.stdout.readline().strip().partition("/#key=")

        def lines(path: str) -> Iterator[dict[str, object]]:
            request = urllib.request.Request(f"{site}{path}", headers={"Authorization": f"Bearer {key}"})
            with urllib.request.urlopen(request, timeout=WAIT_S) as answer:
                yield from map(json.loads, answer)

        (service,) = next(item["services"] for item in lines("/changes") if item["services"])  # type: ignore[misc]
        assert (service["name"], service["running"]) == ("web", 1)
        assert next(line["text"] for line in lines("/output/web")) == "hello"
        assert [group["names"] for group in next(lines("/why/web"))["groups"]] == [["web.1"]]  # type: ignore[attr-defined]
        assert next(line["text"] for line in lines("/output/web?text=ell")) == "hello"
        wait_until(lambda: next(lines("/usage/nodes")), "the node has taken a sample")
        wait_until(lambda: next(lines("/usage/services/web?since=0"))["samples"], "the service has a history")
        assert not next(lines(f"/failures/web?since=0&until={time.time() + WAIT_S * 10}"))
        with pytest.raises(urllib.error.HTTPError, match="400") as refusal:
            next(lines("/usage/services/web?since=nan"))
        refusal.value.close()
        ui.terminate()  # not SIGINT: a shell's background jobs, possibly including this test, ignore it
        assert ui.wait(WAIT_S) == -signal.SIGTERM


def test_swarm_top_restores_the_terminal_on_exit(cluster: LocalCluster) -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    termios.tcsetwinsize(theirs, (24, 80))
    command = [*cluster.build_command(), "top", "--socket", cluster.socket("m")]
    seen = b""

    def until(pattern: bytes) -> None:
        nonlocal seen
        while not re.search(pattern, seen):
            assert select.select([ours], [], [], WAIT_S)[0], seen
            seen += os.read(ours, 65_536)

    with run_in_background(command, stdin=theirs, stdout=theirs, env={**os.environ, "TERM": "xterm"}) as top:
        until(rb"web .*running")
        os.write(ours, b"2\r")
        until(rb"hello")
        os.write(ours, b"q")
        until(rb"\x1b\[\?1049l")
        assert top.wait(WAIT_S) == 0
    assert termios.tcgetattr(theirs) == before
    os.close(ours)
    os.close(theirs)


def test_swarm_top_needs_a_terminal(cluster: LocalCluster) -> None:
    done = cluster.attempt("top", node="m")
    assert done.returncode == 2
    assert "--format json" in done.stderr
