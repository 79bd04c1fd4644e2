"""Tests for `swarm image ...`: what it sends over SSH, and how it waits for nodes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.commands.common import progress
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.images import images
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import ImageView, ListImages, OfferProgress, SpreadImage

DIGEST = "sha256:" + "a" * 64


def test_push_over_ssh_pipes_images_unchanged_and_quotes_arguments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    for name, text in (("docker", 'echo "$@"'), ("ssh", 'echo "$@"; cat')):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    images.push_over_ssh("root@m1", ["app:1", "web"], ["w1", "w;2"], WaitOptions())
    assert capfd.readouterr().out.splitlines() == [
        "-C root@m1 swarm image receive --node w1 --node 'w;2'",
        "save -- app:1 web",
    ]
    images.push_over_ssh("root@m1", ["web"], [], WaitOptions(detach=True, timeout_s=90))
    assert "swarm image receive --detach --timeout 90s" in capfd.readouterr().out


class Cluster(Context):
    """A fake cluster of three nodes that receive an image one after another."""

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        yield OfferProgress("", DIGEST, 10)

    def ask_or_raise(self, request: Any, timeout_s: float = 0) -> Any:
        if isinstance(request, SpreadImage):
            return ("m1", "w1", "w2")
        assert isinstance(request, ListImages)
        have = next(HAVE)
        return (ImageView("app:latest", DIGEST, 10, have, (), () if len(have) < 2 else TROUBLE),)


HAVE: Iterator[tuple[str, ...]] = iter(())
TROUBLE: tuple[str, ...] = ()


@pytest.mark.parametrize(
    ("trouble", "code", "said"),
    [((), None, "app: on 3 of 3 nodes"), (("w2: no room for image app",), 1, "error: w2: no room for image app")],
)
def test_push_waits_for_all_nodes_or_fails_with_a_nodes_error(
    trouble: tuple[str, ...],
    code: int | None,
    said: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setitem(globals(), "HAVE", iter([("m1",), ("m1", "w1"), ("m1", "w1", "w2")]))
    monkeypatch.setitem(globals(), "TROUBLE", trouble)
    monkeypatch.setattr(progress, "sleep_blocking", lambda seconds: None)
    try:
        images.push(Cluster(""), ["app"], (), WaitOptions())
        ended = None
    except SystemExit as end:
        ended = end.code
    assert ended == code
    assert said in capsys.readouterr().err


def test_resumed_push_starts_one_transfer_per_node_while_another_node_reconnects(monkeypatch):
    outages, refusals, fetching = [ErrorCode.UNAVAILABLE], [ErrorCode.PRECONDITION] * 5, []

    class RestartedLeader(Context):
        def ask_or_raise(self, request, timeout_s):
            if outages:
                raise SwarmError(outages.pop(), "no leader")
            if isinstance(request, ListImages):
                return (ImageView("app", DIGEST, 10, ("w1", "w2") if "w2" in fetching else (), (), ()),)
            for node in request.nodes:  # The real leader also instructs the nodes before the one that it refuses.
                if node == "w2" and refusals:
                    raise SwarmError(refusals.pop(), "w2 is down")
                fetching.append(node)
            return request.nodes

    monkeypatch.setattr(progress, "sleep_blocking", lambda seconds: None)
    images.try_wait_for_distribution(
        RestartedLeader(""), {DIGEST: "app"}, {DIGEST: ("w1", "w2")}, WaitOptions()
    ).get_or_exit()
    assert fetching == ["w1", "w2"]
