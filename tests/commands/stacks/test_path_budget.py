"""Tests that the memory and the work for shipped paths stay bounded, however many paths a file mounts."""

from __future__ import annotations

import tracemalloc
from collections.abc import Collection
from random import Random

import pytest

from swarm.commands.compose import shipping
from swarm.commands.compose.project_paths import ProjectPath
from swarm.commands.stacks import paths
from swarm.model.shipped_files import Entry, EntryKind
from swarm.ports.storage.local_sources import LocalSource, SourceKind
from tests.commands.services.test_image_upload import read_shop
from tests.commands.stacks.test_stack import Cluster

COUNT = 30
SIZE_BYTES = 100_000


@pytest.fixture
def packed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Scale the limits down to a few paths, and return the names of the shipments that get packed."""
    names: list[str] = []

    def ship(source: LocalSource, stack: str, name: str) -> shipping.Shipment:
        names.append(name)
        return shipping.ship_source(source, stack, name)

    monkeypatch.setattr(paths, "ship_source", ship)
    monkeypatch.setattr(paths, "HELD_BYTES_MAX", 2 * SIZE_BYTES, raising=False)
    monkeypatch.setattr(shipping, "SERVICE_BYTES_MAX", 2 * SIZE_BYTES)
    monkeypatch.setattr(shipping, "STACK_STORED_BYTES_MAX", 2 * SIZE_BYTES)
    return names


def resolve(*, services: int, is_random: bool = False, growth_bytes: int = 0) -> paths.ResolvedStack:
    """Resolve `COUNT` directories that are spread over the services. Each grows by `growth_bytes` after it is read."""
    sizes: dict[str, int] = {}

    def read(path: ProjectPath, left_out: Collection[str]) -> LocalSource:
        size = sizes[path.key] = sizes.get(path.key, SIZE_BYTES - growth_bytes) + growth_bytes
        data = Random(path.key).randbytes(size) if is_random else path.key.encode().ljust(size)
        entries = (Entry(b"", EntryKind.DIRECTORY, 0o755), Entry(b"file", EntryKind.FILE, 0o644, data))
        return LocalSource(SourceKind.DIRECTORY, public=entries)

    mounts = [", ".join(f"'./d{it}:/d{it}:ro'" for it in range(first, COUNT, services)) for first in range(services)]
    text = ", ".join(f"s{index}: {{image: web, volumes: [{it}]}}" for index, it in enumerate(mounts))
    kinds = ", ".join(f"./d{it}: files" for it in range(COUNT))
    return paths.resolve_paths(Cluster(""), read_shop(f"services: {{{text}}}\nx-paths: {{{kinds}}}"), "/", read)


def test_service_over_its_limit_is_refused_without_holding_or_packing_its_files(
    packed: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(SystemExit):
            resolve(services=1)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert packed == [] and peak_bytes < COUNT * SIZE_BYTES / 2
    assert "service shop_s0: the service's local paths have 60 files" in capsys.readouterr().err


def test_packing_ends_at_the_limit_of_the_stack(packed: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        resolve(services=COUNT, is_random=True)
    assert len(packed) == 2 and "the stack's local paths take at least" in capsys.readouterr().err


def test_paths_that_are_read_again_are_shipped_unchanged(packed: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    resolved = resolve(services=COUNT)
    monkeypatch.setattr(paths, "HELD_BYTES_MAX", COUNT * SIZE_BYTES)
    held = resolve(services=COUNT)
    assert (resolved.stack, resolved.report) == (held.stack, held.report) and len(held.stack.files) == COUNT


def test_path_that_changes_in_between_is_refused(packed: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        resolve(services=COUNT, growth_bytes=1)
    assert "./d29 changed while it was being read" in capsys.readouterr().err
