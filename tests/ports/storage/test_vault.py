"""Tests the vault of a locked manager: the disk alone reveals no secret, and no crash leaves the vault without a valid key."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import count

import pytest
from attrs import define, field
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca.unlock_key import UNLOCK_KEY_PREFIX, UnlockKeyError, format_unlock_key, parse_unlock_key
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.vault import LOCK_FILE, SEALED_PREFIX, SECRET_FILES, Vault
from swarm.testing.doubles.memory_files import MemoryFiles
from tests.examples import examples

KEYS = [bytes([number]) * 32 for number in range(9)]
NO_KEY = b""
SECRETS = {name: f"secret of {name}".encode() for name in SECRET_FILES}


class Killed(Exception):
    """A simulated kill of the process just before a write."""


@define
class CrashingFiles(MemoryFiles):
    """In-memory files that raise `Killed` on the next change after `changes` changes have been made."""

    changes: int = 1 << 30
    written: list[bytes] = field(factory=list)

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        self._change()
        self.written.append(data)
        super().write(name, data)

    def remove(self, name: str) -> None:
        self._change()
        super().remove(name)

    def _change(self) -> None:
        if not self.changes:
            raise Killed
        self.changes -= 1


_RUNS = count()


def entropy() -> SeededEntropy:
    """Return the entropy source for one run of the daemon. No two runs draw the same salt."""
    return SeededEntropy(f"run {next(_RUNS)}")


def follow(vault: Vault, generation: int, key: bytes) -> None:
    vault.apply_lock(generation, key, entropy())
    for _ in vault.rewrite_files():
        pass


def content(vault: Vault) -> dict[str, bytes | None]:
    return {name: vault.read(name) for name in SECRETS}


def make_files_with_secrets() -> CrashingFiles:
    return CrashingFiles(content={**SECRETS, "node.json": b"{}"})


def test_locked_vault_hides_secrets_and_opens_only_with_its_key() -> None:
    files = make_files_with_secrets()
    follow(Vault(files), 1, KEYS[1])
    assert all(files.content[name].startswith(SEALED_PREFIX) for name in SECRETS)
    stored = b"".join(files.content.values())
    assert KEYS[1] not in stored and KEYS[1].hex().encode() not in stored
    assert files.content["node.json"] == b"{}"
    vault = Vault(files)
    assert vault.needs_key and vault.read("node.json") == b"{}"
    with pytest.raises(StateDirError, match="this manager is locked"):
        vault.read(SECRET_FILES[0])
    with pytest.raises(StateDirError, match="this manager is locked"):
        vault.write(SECRET_FILES[0], b"")
    assert not vault.open(KEYS[2], entropy()) and vault.needs_key
    assert vault.open(KEYS[1], entropy()) and content(vault) == SECRETS


def test_files_written_later_are_sealed_too() -> None:
    files = make_files_with_secrets()
    vault = Vault(files)
    follow(vault, 1, KEYS[1])
    vault.write("pki/node.pem", b"renewed")
    assert b"renewed" not in files.content["pki/node.pem"]
    again = Vault(files)
    assert again.open(KEYS[1], entropy()) and again.read("pki/node.pem") == b"renewed"


def test_sealed_file_swapped_with_another_is_reported_as_corrupt() -> None:
    files = make_files_with_secrets()
    vault = Vault(files)
    follow(vault, 1, KEYS[1])
    files.content["pki/node.pem"] = files.content["raft/data.key"]
    with pytest.raises(StateDirError, match=r"node\.pem is damaged"):
        vault.read("pki/node.pem")


def test_stale_lock_generation_is_ignored() -> None:
    """After a crash, a manager's replica of the store may be older than the lock on its disk."""
    files = make_files_with_secrets()
    vault = Vault(files)
    follow(vault, 3, KEYS[3])
    follow(vault, 2, KEYS[2])
    follow(vault, 3, NO_KEY)
    assert Vault(files).open(KEYS[3], entropy())


def test_lock_is_removed_when_node_is_no_longer_manager() -> None:
    files = make_files_with_secrets()
    vault = Vault(files)
    follow(vault, 1, KEYS[1])
    vault.remove_lock()
    assert LOCK_FILE not in files.content
    assert {name: files.content[name] for name in SECRETS} == SECRETS


@pytest.mark.parametrize("changes", range(9))
def test_repromoted_manager_is_locked_after_interrupted_lock_removal(changes: int) -> None:
    """The node's previous lock may still exist, but it no longer applies."""
    files = make_files_with_secrets()
    vault = Vault(files)
    follow(vault, 1, KEYS[1])
    files.changes = changes
    with suppress(Killed):
        vault.remove_lock()
    files.changes = 1 << 30
    again = Vault(files)
    if again.needs_key:
        assert again.open(KEYS[1], entropy())
    follow(again, 1, KEYS[1])
    assert Vault(files).needs_key


def test_manager_without_raft_log_accepts_any_lock_generation() -> None:
    """Such a manager was left behind by a forced new cluster, which counts lock generations on its own."""
    files = CrashingFiles(content=dict(SECRETS))
    state = StateDir(files)
    follow(state.vault, 3, KEYS[3])
    state.erase_raft()
    assert Vault(files).open(KEYS[3], entropy())
    follow(state.vault, 2, KEYS[2])
    assert Vault(files).open(KEYS[2], entropy())


@pytest.mark.parametrize(
    "text", [b"{", b"[]", b"{}", b'{"generation": 1, "locked": true, "keys": "", "settled": true}']
)
def test_corrupt_lock_file_is_named_in_error(text: bytes) -> None:
    with pytest.raises(StateDirError, match=r"lock\.json is damaged: .*join again"):
        Vault(MemoryFiles(content={LOCK_FILE: text}))


def find_opening_keys(files: MemoryFiles) -> Iterator[bytes]:
    """Yield the keys that open these files, or `NO_KEY` if none is needed."""
    if not Vault(files).needs_key:
        yield NO_KEY
        return
    for key in KEYS[1:]:
        if Vault(files).open(key, entropy()):
            yield key


@settings(max_examples=examples(150), deadline=None)
@given(st.data())
def test_crash_at_any_write_leaves_old_or_new_key_valid(data: st.DataObject) -> None:
    """The vault is locked, rekeyed and unlocked in any order, with a crash at any point of each operation."""
    files = make_files_with_secrets()
    now = NO_KEY
    for generation in range(1, data.draw(st.integers(2, 6))):
        wanted = data.draw(st.sampled_from([NO_KEY, KEYS[generation]]))
        files.changes = data.draw(st.integers(0, 9))
        vault = Vault(files)
        if vault.needs_key:
            assert vault.open(now, entropy())
        try:
            follow(vault, generation, wanted)
        except Killed:
            pass
        files.changes = 1 << 30
        (found,) = find_opening_keys(files)
        assert found in (now, wanted)
        now = found
        vault = Vault(files)
        assert not vault.needs_key or vault.open(now, entropy())
        assert content(vault) == SECRETS
        if data.draw(st.booleans()):  # The next start completes the interrupted operation.
            for _ in vault.rewrite_files():
                pass
            assert all(files.content[name].startswith(SEALED_PREFIX) == (now != NO_KEY) for name in SECRETS)


@settings(max_examples=examples(50), deadline=None)
@given(st.integers(0, 12))
def test_crash_during_data_key_rotation_loses_no_key(changes: int) -> None:
    """At all times, the file holds every key that the log may need."""
    files = CrashingFiles()
    state = StateDir(files)
    first = state.ensure_data_key(entropy())
    follow(state.vault, 1, KEYS[1])
    files.changes = changes
    second = b""
    try:
        second = state.add_data_key(entropy())
        state.retire_data_keys(entropy())
        state.vault.mark_data_key_rotated()
    except Killed:
        pass
    again = StateDir(files)
    assert again.vault.open(KEYS[1], entropy())
    keys = again.ensure_data_keys(entropy())
    assert keys == {0: (first,), 1: (second, first)}.get(changes, (second,))
    assert again.vault.needs_new_data_key == (changes < 3)


@given(st.binary(min_size=32, max_size=32))
def test_unlock_key_round_trips(key: bytes) -> None:
    text = format_unlock_key(key)
    assert parse_unlock_key(f" {text}\n") == key
    assert text.startswith(UNLOCK_KEY_PREFIX) and len(text) == len(UNLOCK_KEY_PREFIX) + 43


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "must begin with SWMKEY-1-"),
        ("SWARM-1-abc", "must begin with SWMKEY-1-"),
        ("SWMKEY-1-", "incomplete or mistyped"),
        (format_unlock_key(KEYS[1])[:-1], "incomplete or mistyped"),
        (format_unlock_key(KEYS[1]) + "A", "incomplete or mistyped"),
        (format_unlock_key(KEYS[1])[:-1] + "é", "incomplete or mistyped"),
    ],
)
def test_mistyped_unlock_key_is_rejected_without_echoing_it(text: str, says: str) -> None:
    with pytest.raises(UnlockKeyError, match=says) as caught:
        parse_unlock_key(text)
    assert text.removeprefix(UNLOCK_KEY_PREFIX) not in str(caught.value) or len(text) <= len(UNLOCK_KEY_PREFIX)
