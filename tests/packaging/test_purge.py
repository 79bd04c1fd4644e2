"""Tests which files `apt purge swarm` deletes."""

import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.needs("user-namespace")

SCRIPT = Path(__file__).parents[2] / "packaging/debian/postrm"
PURGE = (
    'if [ -n "$2" ]; then mount --bind "$2" "$1/var/lib/swarm/volumes/disks/v1/data"; fi; DPKG_ROOT="$1" sh "$0" purge'
)


def purge(root: Path, mounted: Path | None = None) -> str:
    """Run the purge script in its own mount namespace and return its stderr."""
    alone = ("unshare", "--map-root-user", "--mount")
    (root / "var/lib/swarm/volumes/disks/v1/data").mkdir(parents=True)
    command = [*alone, "sh", "-ec", PURGE, SCRIPT, root, mounted or ""]
    return subprocess.run(command, capture_output=True, text=True, check=True).stderr


def test_purge_removes_node_state(tmp_path: Path) -> None:
    assert purge(tmp_path) == "" and not (tmp_path / "var/lib/swarm").exists()


def test_purge_keeps_data_of_mounted_volume(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    (disk / "precious").touch()
    said = purge(tmp_path / "root", disk)
    assert (disk / "precious").exists()
    assert "umount" in said


@pytest.mark.parametrize(("owner", "stays"), [("/var/lib/swarm", False), ("/srv/other-node", True)])
def test_purge_removes_only_its_own_nodes_ssh_keys(tmp_path: Path, owner: str, stays: bool) -> None:
    (keys := tmp_path / "etc/swarm-login/.ssh/authorized_keys").parent.mkdir(parents=True)
    keys.write_text(f'# Written by swarm; state-dir="{owner}"\n')
    purge(tmp_path)
    assert keys.exists() is stays


def test_purge_removes_the_ssh_keys_of_a_state_directory_behind_a_link(tmp_path: Path) -> None:
    (moved := tmp_path / "srv/swarm").mkdir(parents=True)
    (tmp_path / "var/lib").mkdir(parents=True)
    (tmp_path / "var/lib/swarm").symlink_to(moved)
    (keys := tmp_path / "etc/swarm-login/.ssh/authorized_keys").parent.mkdir(parents=True)
    keys.write_text('# node="/srv/swarm"\n')
    assert f"{moved} stays" in purge(tmp_path)
    assert moved.exists() and not keys.exists()
