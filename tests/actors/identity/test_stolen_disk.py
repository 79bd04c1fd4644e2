"""The keys that a copy of a manager's disk exposes, with and without autolock."""

from __future__ import annotations

import pytest

from swarm.actors.identity.join import NodeSettings, bootstrap_cluster
from swarm.ca.certificates import verify_chain
from swarm.ca.identity import PeerRole
from swarm.ca.unlock_key import UNLOCK_KEY_BYTES
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.state_dir import StateDir
from swarm.testing.doubles.memory_files import MemoryFiles
from tests.actors.identity.test_authority import NOW, SetClock


def copy_manager_disk(*, is_locked: bool) -> StateDir:
    """Return a copy of the state directory of a manager that bootstrapped a cluster."""
    files, entropy = MemoryFiles(), SeededEntropy("disk")
    state = StateDir(files)
    bootstrap_cluster(state, NodeSettings("m", "0.0.0.0:1", "10.0.0.1:1"), clock=SetClock(), entropy=entropy)
    state.ensure_data_keys(entropy)
    if is_locked:
        state.vault.apply_lock(1, b"u" * UNLOCK_KEY_BYTES, entropy)
        for _ in state.vault.rewrite_files():
            pass
    return StateDir(MemoryFiles(content=dict(files.content)))


def test_stolen_unlocked_disk_exposes_the_managers_identity_and_keys() -> None:
    disk = copy_manager_disk(is_locked=False)
    credentials, founding = disk.require_credentials(), disk.load_bootstrap()
    assert verify_chain(credentials.certificate_pem, credentials.root_pem, NOW).role is PeerRole.MANAGER
    assert founding is not None and founding.root_key
    assert disk.ensure_data_keys(SeededEntropy("thief"))


def test_stolen_locked_disk_exposes_no_keys() -> None:
    disk = copy_manager_disk(is_locked=True)
    for read in (disk.credentials, disk.load_bootstrap, lambda: disk.ensure_data_keys(SeededEntropy("thief"))):
        with pytest.raises(StateDirError, match="this manager is locked"):
            read()
