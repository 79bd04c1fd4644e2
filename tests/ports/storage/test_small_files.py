"""Tests that small files either survive a power loss, or count as missing when it has damaged them."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

import pytest

from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage import disk, user_logins
from swarm.ports.storage.default_paths import get_current_context
from swarm.transfer.images.catalog import CatalogEntry, ImageCatalog
from swarm.transfer.images.registry import open_registry_listener
from tests.ports.storage.loop_disks import LoopDisk


def test_login_and_image_catalog_survive_power_loss(loop_disk: LoopDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(loop_disk.path / "config"))
    monkeypatch.delenv("SWARM_CONTEXT", raising=False)
    credentials = user_logins.Credentials(b"certificate", b"key", b"root")
    login = user_logins.UserLogin("shop", "ann", "cluster", ("m1:4242",), 0.0, credentials)
    entry = CatalogEntry("sha256:a", "shop:1", "id", 1)
    user_logins.save_login(login)
    user_logins.select_context("shop")
    ImageCatalog(loop_disk.path / "images.json").put(entry)
    loop_disk.lose_power()
    assert (user_logins.load_login("shop"), get_current_context()) == (login, "shop")
    assert ImageCatalog(loop_disk.path / "images.json").find(entry.digest) == entry


@pytest.mark.parametrize(
    "content", [b"", bytes(80), b'{"port": 50', b"[]", b'{"port": 5000}', b'{"port": 70000, "password": "p"}']
)
async def test_damaged_registry_login_is_replaced(tmp_path: Path, content: bytes) -> None:
    path, logins = tmp_path / "registry.json", []
    path.write_bytes(content)
    for seed in (1, 2):
        listener, login = await open_registry_listener(path, SeededEntropy(seed))
        await listener.aclose()
        logins.append(login)
    assert logins[0].port and len(logins[0].password) > 1 and logins[1] == logins[0]


def test_failed_replacement_keeps_the_old_content(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "full")

    path = tmp_path / "file"
    disk.replace_bytes(str(path), b"old")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="full"):
        disk.replace_bytes(str(path), b"new")
    assert path.read_bytes() == b"old"


def test_replacement_has_its_mode_regardless_of_umask(tmp_path: Path) -> None:
    umask = os.umask(0o077)
    try:
        disk.replace_bytes(str(tmp_path / "file"), b"", mode=0o644)
    finally:
        os.umask(umask)
    assert stat.S_IMODE((tmp_path / "file").stat().st_mode) == 0o644
