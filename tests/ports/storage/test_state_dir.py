"""Tests the state directory: writes read back, a crash leaves the old or the new state, and errors say what to do."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from attrs import evolve

from swarm.ca import certificates as pki
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import ClusterId, Instant, NodeId, RaftId
from swarm.model.states import Role
from swarm.plan.networks.tunnels import TunnelKeyPair
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import files
from swarm.ports.storage import state_dir as module
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.paths import default_state_dir
from swarm.ports.storage.state_dir import StateDir, StateDirError, open_state_dir
from swarm.runtime.errors import ErrorCode
from swarm.testing.doubles.memory_files import MemoryFiles

ROOT_KEY = pki.generate_key(b"r" * pki.KEY_RANDOM_BYTES)
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
ROOT = pki.create_root_certificate(ROOT_KEY, SERIAL, 1.8e9)
NODE = NodeFile(
    NodeId("node1"), ClusterId("cluster1"), Role.MANAGER, hostname="häst", listen="0.0.0.0:4242",
    labels={"zone": "a"}, executors=("process",), managers=("10.0.0.1:4242",), raft_id=RaftId(2**62),
)  # fmt: skip


def credentials(number: int, *, node_id: str = "node1", cluster_id: str = "cluster1") -> Credentials:
    key = pki.generate_key(bytes([number]) * pki.KEY_RANDOM_BYTES)
    leaf = pki.CertificateAuthority(ROOT, ROOT_KEY).issue(
        pki.create_csr(key), node_id=node_id, cluster_id=cluster_id, role=PeerRole.MANAGER, expiry_s=1e6,
        serial=SERIAL, now=1.8e9,
    )  # fmt: skip
    return Credentials(leaf, key, ROOT)


def test_identity_and_credentials_survive_restart(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "s")
    assert state.node() is None and state.credentials() is None
    state.save_node(NODE)
    state.save_credentials(credentials(1))
    key = state.ensure_data_key(SystemEntropy())
    state.close()
    again = open_state_dir(tmp_path / "s")
    assert again.require_node() == NODE
    assert again.require_credentials() == check_stored_credentials(again, 1)
    assert again.ensure_data_key(SystemEntropy()) == key
    again.close()


def check_stored_credentials(state: StateDir, number: int) -> Credentials:
    """Check the stored key and return the stored credentials. Signatures are randomized, so certificates cannot be
    compared.
    """
    found = state.require_credentials()
    assert found.key_pem == credentials(number).key_pem
    return found


def test_secrets_are_readable_only_by_owner(tmp_path: Path) -> None:
    root = tmp_path / "s"
    root.mkdir(mode=0o755)
    state = open_state_dir(root)
    state.save_node(NODE)
    state.save_credentials(credentials(1))
    state.ensure_data_key(SystemEntropy())
    assert root.stat().st_mode & 0o777 == 0o700
    assert (root / "pki/node.pem").stat().st_mode & 0o777 == 0o600
    assert (root / "pki").stat().st_mode & 0o777 == 0o700
    assert (root / "raft/data.key").stat().st_mode & 0o777 == 0o600
    state.close()


def test_new_directory_and_its_parents_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flushed: list[str] = []
    monkeypatch.setattr(files, "sync_parent_directory", flushed.append)
    for _ in range(2):
        files.lock_directory(tmp_path / "lib" / "swarm").close()
    assert flushed == [str(tmp_path / "lib" / "swarm"), str(tmp_path / "lib")]


def test_locked_state_directory_error_names_running_process(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "s")
    script = "import sys; from pathlib import Path; from swarm.ports.storage.state_dir import open_state_dir\n"
    script += "try:\n open_state_dir(Path(sys.argv[1]))\nexcept Exception as e:\n print(e.details['pid'], e)"
    out = subprocess.run(
        [sys.executable, "-c", script, str(tmp_path / "s")], capture_output=True, text=True, check=True
    ).stdout
    assert (
        out.startswith(f"{os.getpid()} ")
        and "is already running" in out
        and f"`swarm stop --state-dir {tmp_path / 's'}`" in out
    )
    state.close()
    open_state_dir(tmp_path / "s").close()


def test_existing_identity_is_not_overwritten_by_another_node(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "s")
    state.save_node(NODE)
    with pytest.raises(StateDirError, match="belongs to node node1 of cluster cluster1"):
        state.save_node(evolve(NODE, cluster_id=ClusterId("other")))
    with pytest.raises(StateDirError, match="swarm leave") as caught:
        state.require_empty()
    assert caught.value.code is ErrorCode.EXISTS
    state.close()


@pytest.mark.parametrize(
    ("name", "content", "says"),
    [
        ("node.json", b"{", "node.json is damaged"),
        ("node.json", b"[]", "not a JSON object"),
        ("node.json", b"{}", "node.json is damaged"),
        ("node.json", b'{"node_id": "n", "cluster_id": "", "role": "worker"}', "the cluster ID is missing"),
        ("node.json", b'{"node_id": "n", "cluster_id": "c", "role": "king"}', r"Role @ \$\.role"),
        ("node.json", b'{"node_id": "n", "cluster_id": "c", "format": 99}', "newer version"),
        ("pki/roots.pem", b"junk", "roots.pem is damaged"),
        ("pki/roots.pem", None, "roots.pem is damaged: the file is missing"),
        ("pki/node.pem", b"-----BEGIN", "no private key"),
        ("pki/node.pem", None, "node.pem is damaged: the file is missing"),
        ("raft/data.key", b"\xff\xff", "data.key is damaged"),
    ],
)
def test_corrupt_file_error_names_file_and_cause(tmp_path: Path, name: str, content: bytes | None, says: str) -> None:
    state = open_state_dir(tmp_path / "s")
    state.save_node(NODE)
    state.save_credentials(credentials(1))
    state.ensure_data_key(SystemEntropy())
    target = tmp_path / "s" / name
    target.unlink() if content is None else target.write_bytes(content)
    with pytest.raises(StateDirError, match=says):
        state.require_node()
        state.require_credentials()
        state.ensure_data_key(SystemEntropy())
    state.close()


def test_directory_counts_as_new_until_node_has_run(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "s")
    state.save_credentials(credentials(1))  # An interrupted bootstrap is repeated.
    state.require_no_leftover_state()
    assert not state.has_raft_directory()
    state.save_node(NODE)
    state.ensure_data_key(SystemEntropy())
    state.require_no_leftover_state()
    assert state.has_raft_directory()
    (tmp_path / "s" / "node.json").unlink()
    with pytest.raises(StateDirError, match=r"node\.json is damaged: the file is missing, but"):
        state.require_no_leftover_state()
    state.close()


def test_certificate_of_another_cluster_is_rejected(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "s")
    state.save_node(NODE)
    state.save_credentials(credentials(1, cluster_id="other"))
    with pytest.raises(StateDirError, match="of cluster other"):
        state.credentials()
    state.close()


def test_missing_node_error_suggests_swarm_up(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "s")
    with pytest.raises(StateDirError, match="swarm up"):
        state.require_node()
    state.require_empty()
    state.close()


def test_unusable_directories_are_rejected(tmp_path: Path) -> None:
    home = tmp_path / "home"
    home.mkdir()
    home.chmod(0o755)
    (home / "letter.txt").write_text("dear")
    with pytest.raises(StateDirError, match="not empty and is not a node's state directory"):
        open_state_dir(home)
    with pytest.raises(StateDirError, match="not a directory"):
        open_state_dir(home / "letter.txt")
    with pytest.raises(StateDirError, match="too long"):
        open_state_dir(tmp_path / ("x" * 120))
    for name in ("lost+found", "tasks"):  # As found in a root directory or in a home directory.
        (home / name).mkdir()
        with pytest.raises(StateDirError, match=r"is not a node's state directory \(it contains letter.txt\)"):
            open_state_dir(home)
    assert home.stat().st_mode & 0o777 == 0o755, "a foreign directory's mode is left alone"


def test_lost_and_found_and_temporary_files_count_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "node.json.new").write_text("{")
    open_state_dir(tmp_path).close()


def test_failed_write_raises_and_keeps_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state = open_state_dir(tmp_path / "s")
    state.save_node(NODE)

    def full(_descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        with pytest.raises(StateDirError, match="disk is full"):
            state.save_node(evolve(NODE, hostname="other"))
    assert state.node() == NODE
    assert not list((tmp_path / "s").glob("*.new"))
    state.close()


def test_node_starts_on_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: the lock file records its owner, and startup failed when there was no space to write that."""

    def full(_descriptor: int, _data: bytes, _offset: int) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "pwrite", full)
    state = open_state_dir(tmp_path / "s")
    with pytest.raises(StateDirError, match=r"is already running .*another process"):
        open_state_dir(tmp_path / "s")
    state.close()


def test_pending_join_is_persisted_until_done() -> None:
    files = MemoryFiles()
    first = StateDir(files).load_or_create_join(SystemEntropy())
    assert StateDir(files).load_or_create_join(SystemEntropy()) == first
    files.content["pki/join.json"] = b'{"key": "junk", "nonce": "n"}'
    second = StateDir(files).load_or_create_join(SystemEntropy())
    assert second != first
    StateDir(files).clear_pending_join()
    assert StateDir(files).load_or_create_join(SystemEntropy()) != second


def test_interrupted_erase_is_completed_on_next_open() -> None:
    class Crash(Exception):
        pass

    class Torn(MemoryFiles):
        def __init__(self, content: dict[str, bytes], left: int) -> None:
            super().__init__(content=content)
            self.left = left

        def remove(self, name: str) -> None:
            if self.left == 0:
                raise Crash
            self.left -= 1
            super().remove(name)

    for steps in range(7):
        files = Torn({}, steps)
        state = StateDir(files)
        state.save_node(NODE)
        state.save_credentials(credentials(1))
        state.ensure_data_key(SystemEntropy())
        with pytest.raises(Crash):
            state.erase()
        survivor = MemoryFiles(content=files.content)
        assert not steps or "node.json" not in survivor.list_names(), "no unit starts it at the next boot"
        assert StateDir(survivor).node() is None
        assert survivor.content == {}


def test_proxy_logs_are_erased_and_do_not_prevent_joining_again(tmp_path: Path) -> None:
    """The proxy's log writer is a separate process, and may create its file again after the node has left."""
    for name in ("proxy.log", "proxy.log.1"):
        (tmp_path / name).write_text("192.0.2.1 GET /")
    state = open_state_dir(tmp_path)
    state.erase()
    state.close()
    assert not list(tmp_path.glob("proxy*"))


def test_erase_raft_keeps_other_files() -> None:
    files = MemoryFiles(content={"raft/log.db": b"x", "raft/data.key": b"k", "raftlike": b"y"})
    StateDir(files).erase_raft()
    assert files.list_names() == ["raftlike"]


def test_raft_id_is_reset_with_log_even_if_node_file_is_not_rewritten() -> None:
    """Otherwise the node would consider its log lost at the next start. After a crash, a new ID is never mistaken for
    the old one.
    """

    class Torn(MemoryFiles):
        left = 99

        def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
            self.step()
            super().write(name, data, mode=mode)

        def remove(self, name: str) -> None:
            self.step()
            super().remove(name)

        def step(self) -> None:
            self.left -= 1
            if self.left < 0:
                raise StateDirError(ErrorCode.UNAVAILABLE, "crash")

    for steps in range(4):
        files = Torn()
        state = StateDir(files)
        state.save_node(evolve(NODE, raft_id=RaftId(7)))
        state.erase_raft()
        assert state.require_node() == evolve(NODE, raft_id=RaftId(0))
        files.left = steps
        with suppress(StateDirError):
            state.save_node(evolve(NODE, raft_id=RaftId(8)))
        assert StateDir(MemoryFiles(content=files.content)).require_node().raft_id == (8 if steps == 3 else 0)
    assert files.list_names() == ["node.json"]


def test_node_file_with_missing_or_unknown_fields_is_readable() -> None:
    files = MemoryFiles(content={"node.json": json.dumps({"node_id": "n", "cluster_id": "c", "later": 1}).encode()})
    assert StateDir(files).require_node() == NodeFile(NodeId("n"), ClusterId("c"))


def test_default_state_dir_depends_on_user_and_xdg_state_home(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module.os, "geteuid", lambda: 0)
    assert default_state_dir() == Path("/var/lib/swarm")
    monkeypatch.setattr(module.os, "geteuid", lambda: 1000)
    monkeypatch.setenv("XDG_STATE_HOME", "/x/state")
    assert default_state_dir() == Path("/x/state/swarm")
    monkeypatch.setenv("XDG_STATE_HOME", "relative")
    monkeypatch.setenv("HOME", "/home/u")
    assert default_state_dir() == Path("/home/u/.local/state/swarm")


def test_default_state_dir_exists_for_user_without_home(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: such a user's node, as in a container, exited on becoming ready, wherever its state directory was."""
    monkeypatch.setattr(module.os, "geteuid", lambda: 4711)
    monkeypatch.setattr(module.os, "getuid", lambda: 2**31 - 2)  # nobody's account
    for name in ("XDG_STATE_HOME", "HOME"):
        monkeypatch.delenv(name, raising=False)
    assert default_state_dir() == Path("/nonexistent/.local/state/swarm")


def test_tunnel_keys_are_persisted_and_corrupt_files_are_ignored(tmp_path: Path) -> None:
    state = open_state_dir(tmp_path / "n")
    assert (state.load_tunnel_keys(), state.load_tunnel_nodes()) == ((), frozenset())
    keys = (TunnelKeyPair(1, "public", "private", Instant(5.0)),)
    state.save_tunnel_keys(keys)
    state.save_tunnel_nodes(frozenset([NodeId("b"), NodeId("a")]))
    assert (state.load_tunnel_keys(), state.load_tunnel_nodes()) == (keys, {"a", "b"})
    for name in ("tunnel.json", "tunnel-nodes.json"):
        path = tmp_path / "n/pki" / name
        assert path.stat().st_mode & 0o777 == 0o600
        path.write_text("7")
    assert (state.load_tunnel_keys(), state.load_tunnel_nodes()) == ((), frozenset())
    state.close()
