"""Checks backward compatibility with the interfaces and stored data of earlier releases.

`record.py` describes the files of a recording. Early releases lack some of them. The first also has `imports.txt`, the
names that could be imported from the test kit, the executors and the modules that its manual mentions.

A recorded node certificate expires after 90 days, and from then on the tests also show that such a manager starts. The
recorded root certificates last until December 2046.
"""

from __future__ import annotations

import fcntl
import json
import platform
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest
from typer.main import get_command

from swarm.cli import app
from swarm.testing.daemons import local_cluster, wait_until
from tests.archives import extract_archive
from tests.lab.network import new_space
from tests.needs import explain_unmet
from tests.released.record import NEEDS, list_commands_and_flags, record_release
from tests.released.releases import RECORDINGS, RELEASES
from tests.released.sample_node import BUCKET_PASSWORD, SampleNode, isolate_tunnels, open_node_with_engine

PROGRAMS = sorted(RECORDINGS.glob("*/programs/*.py"))
CHANGING = re.compile(
    r"(_at|_s_left|version|index|lag|last_execution|address|pid|running|completed|leader|certificate.*|state|message|handle|heartbeat"
    r"|seen|removed_nodes|created_tasks|memory_bytes|nano_cpus|number_of_tasks|tasks|description|status|members?)$"
)
"""JSON keys whose values depend on the host and the time. Only their presence is checked."""
CHANGING_IN_MORE = re.compile(rf"{CHANGING.pattern}|^(is_invited|trouble|failures|pending|error|text)$")
"""The same for `more.json`, which also has messages and delivery counters."""
EXPIRY_MARGIN_S = 5 * 365 * 86400
"""Half the lifetime of the recorded custom certificate. No warning about its expiry comes earlier."""
PROSE = ("made with its first task",)
"""Explanations that take the place of a value. Their wording may change."""


def for_releases_with(name: str) -> pytest.MarkDecorator:
    """Run the test with each `recording` that has this file."""
    releases = [release for release in RELEASES if (release.recording / name).exists()]
    return pytest.mark.parametrize("recording", [pytest.param(it.recording, id=str(it)) for it in releases])


def test_no_recording_lacks_a_file_of_an_earlier_one() -> None:
    """A missing file would silently remove its checks."""
    assert {path for path in RECORDINGS.iterdir() if path.is_dir()} == {release.recording for release in RELEASES}
    names = [{path.name for path in release.recording.glob("*.*")} for release in RELEASES]
    assert names[0] == {"cli.txt", "imports.txt", "manager.tgz", "backup.bin", "expected.json"}
    for earlier, later in pairwise(names):
        assert earlier - {"imports.txt"} <= later


@pytest.fixture(scope="module")
def commands_and_flags() -> set[str]:
    return set(list_commands_and_flags(get_command(app)))


@for_releases_with("cli.txt")
def test_released_commands_and_flags_still_exist(recording: Path, commands_and_flags: set[str]) -> None:
    assert set((recording / "cli.txt").read_text().splitlines()) - commands_and_flags == set()


@for_releases_with("imports.txt")
def test_released_names_are_still_importable(recording: Path) -> None:
    offers = dict(line.split(": ") for line in (recording / "imports.txt").read_text().splitlines())
    gone = [
        f"{module}.{name}"
        for module in offers
        for name in offers[module].split()
        if not hasattr(import_module(module), name)
    ]
    assert gone == []


@pytest.mark.integration
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda path: f"{path.parents[1].name}-{path.stem}")
def test_released_example_program_runs(program: Path, tmp_path: Path) -> None:
    text = program.read_text()
    copy = tmp_path / f"test_{program.name}"
    copy.write_text(text)
    options = ["-m", "pytest", "-q", "-p", "no:cacheprovider"] if "def test_" in text else []
    run = subprocess.run([sys.executable, *options, str(copy)], cwd=tmp_path, capture_output=True, text=True)
    assert run.returncode == 0, run.stdout + run.stderr


def read_outputs(recording: Path) -> dict[str, Any]:
    """Return the recorded JSON files by their stem, with `ANY` for what changes when a scheduled job becomes due."""

    def mask_schedule(view: dict[str, Any]) -> dict[str, Any]:
        if "desired" in view and view.get("service", {}).get("spec", {}).get("schedule"):
            view["desired"] = view["service"]["due_after"] = ANY
        return view

    return {path.stem: json.loads(path.read_text(), object_hook=mask_schedule) for path in recording.glob("*.json")}


def drop_expiry_problems(outputs: dict[str, Any]) -> dict[str, Any]:
    """Remove the problem that a route gains near the end of its recorded certificate."""
    for route in outputs.get("route ls", ()):
        if route["certificate_expires_at"] < time.time() + EXPIRY_MARGIN_S:
            route["problems"] = [problem for problem in route["problems"] if problem["kind"] != "certificate"]
    return outputs


def find_differences(before: Any, now: Any, where: str = "", changing: re.Pattern[str] = CHANGING) -> Iterator[str]:
    """Yield a description of each value in `before` that is missing or different in `now`. Additions are allowed."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key, value in before.items():
            if key not in now:
                yield f"{where}.{key} is gone"
            elif not changing.search(key):
                yield from find_differences(value, now[key], f"{where}.{key}", changing)
    elif isinstance(before, list) and isinstance(now, list) and len(now) >= len(before):
        for number, value in enumerate(before):
            yield from find_differences(value, now[number], f"{where}[{number}]", changing)
    elif before != now and before not in PROSE:
        yield f"{where} was {before!r}, and is {now!r}"


def find_missing_keys(before: Any, now: Any, where: str) -> Iterator[str]:
    """Yield each key of `before` that `now` lacks. A list is represented by its first item, if it has one."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key, value in before.items():
            if key in now:
                yield from find_missing_keys(value, now[key], f"{where}.{key}")
            else:
                yield f"{where}.{key} is gone"
    elif isinstance(before, list) and isinstance(now, list) and before and now:
        yield from find_missing_keys(before[0], now[0], f"{where}[0]")


def find_docker_differences(before: Any, now: Any) -> Iterator[str]:
    """Compare the specs of what users have created, and the keys of what describes the host."""
    for path in ("services", "networks", "secrets", "configs"):
        specs = [[item.get("Spec", item.get("Name")) for item in side[path]] for side in (before, now)]
        yield from find_differences(*specs, f"GET /{path}")
    for path in ("nodes", "swarm", "info"):
        yield from find_missing_keys(before[path], now[path], f"GET /{path}")


def test_comparison_allows_only_additions_and_changing_values() -> None:
    before = {"name": "web", "ports": [80], "created_at": 1}
    assert not list(find_differences(before, {"name": "web", "ports": [80, 443], "created_at": 2, "new": 0}))
    assert len(list(find_differences(before, {"name": "db", "ports": []}))) == 3
    assert list(find_missing_keys([before], [{"name": "db", "ports": []}], "")) == ["[0].created_at is gone"]


@pytest.fixture(scope="session")
def inside() -> Iterator[tuple[str, ...]]:
    """Yield the prefix of a network namespace, because a daemon with root would publish the recorded ports on the host.
    Without that privilege, it only listens on loopback. The tests share one namespace, and so one fork server.
    """
    if explain_unmet("netns") or explain_unmet("unshare"):
        yield ()
    else:
        with new_space() as space, isolate_tunnels(space) as prefix:
            yield prefix


@contextmanager
def open_node(recording: Path, inside: tuple[str, ...]) -> Iterator[SampleNode]:
    # Two replays of one recording would share the host's cgroups and in-memory files, which are named after IDs.
    with (recording / "manager.tgz").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with local_cluster() as cluster:
            yield SampleNode(cluster.directory, inside)


@pytest.mark.integration
@pytest.mark.needs("netns", "unshare", optional=True)
@for_releases_with("manager.tgz")
def test_released_state_directory_loads_without_data_loss(recording: Path, inside: tuple[str, ...]) -> None:
    before = read_outputs(recording)
    with open_node(recording, inside) as node:
        extract_archive(recording / "manager.tgz", node.directory)
        node.start()
        differences = list(find_differences(before["expected"], node.describe_cluster()))
        if "more" in before:
            now = drop_expiry_problems(node.query_each(before["more"]))
            differences += find_differences(before["more"], now, changing=CHANGING_IN_MORE)
        if "docker" in before:
            differences += find_docker_differences(before["docker"], node.query_docker_api())
        assert not differences, "\n".join(differences)
        node.run("svc scale web=1 --timeout 120s")


@pytest.mark.integration
@pytest.mark.needs("netns", "unshare", optional=True)
@for_releases_with("backup.bin")
def test_released_backup_restores_without_data_loss(recording: Path, inside: tuple[str, ...]) -> None:
    before = read_outputs(recording)["expected"]
    del before["nodes"]  # a backup is restored on a different host
    with open_node(recording, inside) as node:
        node.run("restore", recording / "backup.bin", "--state-dir", node.state, "--advertise", node.address)
        node.start()
        differences = list(find_differences(before, node.describe_cluster()))
        assert not differences, "\n".join(differences)
        node.run("svc scale web=1 --detach")


def probe_architecture() -> str:
    return "" if platform.machine() == "x86_64" else "the recorded image runs only on x86-64"


@pytest.mark.integration
@pytest.mark.needs(*NEEDS, probe=probe_architecture)
@for_releases_with("bucket.tgz")
def test_cluster_image_and_volume_are_recovered_from_a_released_bucket(recording: Path) -> None:
    with open_node_with_engine() as (node, _):
        extract_archive(recording / "bucket.tgz", node.directory)
        options = ("--state-dir", node.state, "--listen", node.address)
        node.run("recover --password -", node.directory / "bucket", *options, stdin=BUCKET_PASSWORD)
        wait_until(lambda: node.attempt("exec db -- busybox true").returncode == 0, "the service runs")
        assert node.run("exec db -- busybox cat /rows/one") == "saved\n"


@pytest.mark.soak
@pytest.mark.needs(*NEEDS)
def test_fresh_recording_passes_the_checks(
    tmp_path: Path, inside: tuple[str, ...], commands_and_flags: set[str]
) -> None:
    record_release(tmp_path)
    test_released_commands_and_flags_still_exist(tmp_path, commands_and_flags)
    for program in tmp_path.glob("programs/*.py"):
        test_released_example_program_runs(program, tmp_path)
    test_released_state_directory_loads_without_data_loss(tmp_path, inside)
    test_released_backup_restores_without_data_loss(tmp_path, inside)
    test_cluster_image_and_volume_are_recovered_from_a_released_bucket(tmp_path)
