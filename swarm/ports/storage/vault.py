"""Encrypts a manager's secret files while autolock is enabled, so that its disk alone reveals nothing.

The files are sealed with a file key. `pki/lock.json` holds that key, sealed with the unlock key, which only operators
have. A single write of that file therefore switches a manager to the next unlock key: after a crash at any point,
either the old key or the new one unlocks it. The secret files are then rewritten one by one. Until that is done,
`lock.json` also keeps the previous file key, and each file may be in its old or its new form.

A vault is a `Files` port that wraps another and passes all other files through unchanged. If the disk fills up partway,
the remaining rewrites are delayed. Keys are in memory only while the manager runs, and never appear in an error or a
repr.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from attrs import evolve, field

from swarm.classes import frozen
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import Files, StateDirError, parse_json
from swarm.ports.storage.seal import DATA_KEY_BYTES, SALT_BYTES, DecryptionError, Sealer
from swarm.runtime.errors import ErrorCode

LOCK_FILE = "pki/lock.json"
SECRET_FILES = ("pki/node.pem", "raft/data.key", "pki/tunnel.json", "pki/join.json", "pki/founding.json")
SEALED_PREFIX = b"swarm sealed file\n"
"""The prefix of a sealed file. No plaintext secret file starts with it."""
_FILE_KEYS_LOCATION = b"file keys"


@frozen
class AutolockState:
    """The content of `lock.json`."""

    generation: int = 0
    """The number of times that the cluster's autolock setting or unlock key has changed. A manager applies a change
    only if it has a higher generation, because after a crash its copy of the store may be older than its lock file.
    """
    is_locked: bool = False
    keys: bytes = field(default=b"", repr=False)
    """The keys that encrypt the secret files, newest first. If `is_locked` is true, they are themselves encrypted with
    the unlock key. Once autolock is disabled, the keys are kept only until the last file has been decrypted.
    """
    is_settled: bool = True
    """Whether every secret file has been rewritten, encrypted or in plaintext, to match this autolock state."""
    data_key_generation: int = 0
    """The autolock generation for which the data key was last rotated."""
    certificate_generation: int = 0
    """The autolock generation for which the node's certificate and key were last replaced."""


class Vault:
    """An implementation of `ports.storage.files.Files` that encrypts secret files. Reading an encrypted file fails
    until `open` has succeeded.
    """

    def __init__(self, files: Files) -> None:
        self._files = files
        self._keys: tuple[bytes, ...] = ()
        self._sealer: Sealer | None = None
        self._wrapper: Sealer | None = None
        """The sealer that encrypts the file keys with the unlock key."""
        self.lock = AutolockState()
        data = files.read(LOCK_FILE)
        if data is not None:
            self.lock = self._decode_lock(data)
            if self.lock.keys and not self.lock.is_locked:
                self._set_file_keys(_split_keys(self.lock.keys), bytes(SALT_BYTES))

    # --- files -----------------------------------------------------------------------------------------------------
    @property
    def root(self) -> Path:
        return self._files.root

    def read(self, name: str) -> bytes | None:
        """Return the decrypted content of a file, or None if it does not exist."""
        data = self._files.read(name)
        if data is None or name not in SECRET_FILES or not data.startswith(SEALED_PREFIX):
            return data
        if self._sealer is None:
            text = f"cannot decrypt {self.root / name}: this manager is locked"
            raise StateDirError(ErrorCode.PRECONDITION, text, {"hint": "run `swarm unlock` and enter the unlock key"})
        try:
            return self._sealer.open(data[len(SEALED_PREFIX) :], name.encode())
        except DecryptionError as error:
            raise self._make_corruption_error(name, str(error)) from None

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Replace a file atomically, sealing it if it is secret and autolock is enabled."""
        if name in SECRET_FILES and self.lock.is_locked:
            if self._sealer is None:
                raise StateDirError(ErrorCode.PRECONDITION, "this manager is locked", {"hint": "swarm unlock"})
            data = SEALED_PREFIX + self._sealer.seal(data, name.encode())
        self._files.write(name, data, mode=mode)

    def remove(self, name: str) -> None:
        """Remove a file, or a directory and everything in it. Removing the lock file also resets the lock state."""
        self._files.remove(name)
        if name == LOCK_FILE or LOCK_FILE.startswith(name + "/"):
            self.lock, self._keys, self._sealer, self._wrapper = AutolockState(), (), None, None

    def list_names(self) -> list[str]:
        return self._files.list_names()

    def close(self) -> None:
        self._files.close()

    # --- the lock --------------------------------------------------------------------------------------------------
    @property
    def needs_key(self) -> bool:
        """Whether secret files are unreadable until the unlock key is provided."""
        return self.lock.is_locked and self._sealer is None

    def open(self, unlock_key: bytes, entropy: Entropy) -> bool:
        """Unlock the vault. Return False if the key is wrong."""
        wrapper = Sealer(unlock_key, entropy.bytes(SALT_BYTES))
        try:
            keys = _split_keys(wrapper.open(self.lock.keys, _FILE_KEYS_LOCATION))
        except DecryptionError:
            return False
        self._wrapper = wrapper
        self._set_file_keys(keys, entropy.bytes(SALT_BYTES))
        return True

    def apply_lock(self, generation: int, unlock_key: bytes, entropy: Entropy) -> None:
        """Switch to this unlock key, or disable autolock if the key is empty.

        The change is durable on return. Call `rewrite_files` afterward to rewrite the secret files. Does nothing unless
        `generation` is higher than the current generation.
        """
        if generation <= self.lock.generation:
            return
        keys, wrapper = self._keys, None
        if unlock_key:
            keys = (entropy.bytes(DATA_KEY_BYTES), *keys)
            wrapper = Sealer(unlock_key, entropy.bytes(SALT_BYTES))
        settled = not keys  # a manager that was never locked has nothing to rewrite
        data_key_generation = self.lock.data_key_generation if unlock_key else generation
        lock = AutolockState(
            generation, bool(unlock_key), b"", settled, data_key_generation, self.lock.certificate_generation
        )
        self._save_lock(lock, keys, wrapper)
        if keys:
            self._set_file_keys(keys, entropy.bytes(SALT_BYTES))

    def rewrite_files(self) -> Iterator[None]:
        """Encrypt or decrypt every secret file to match the current autolock state, then discard the old file keys.

        Yields after each write so that the caller can let other tasks run.
        """
        if self.lock.is_settled or self.needs_key:
            return
        for name in SECRET_FILES:
            data = self.read(name)
            if data is not None:
                self.write(name, data)
                yield
        keys = self._keys[:1] if self.lock.is_locked else ()
        self._save_lock(evolve(self.lock, is_settled=True), keys, self._wrapper)
        self._keys = keys
        yield

    @property
    def needs_new_data_key(self) -> bool:
        """Whether the data key was created before the latest autolock change, and so must be rotated."""
        return self.lock.is_locked and self.lock.data_key_generation < self.lock.generation

    def mark_data_key_rotated(self) -> None:
        """Record that the data key has been rotated since the latest autolock change."""
        self._save_lock(evolve(self.lock, data_key_generation=self.lock.generation), self._keys, self._wrapper)

    @property
    def needs_new_certificate(self) -> bool:
        """Whether the private key of the node's certificate may have been created before the latest autolock change."""
        return self.lock.is_locked and self.lock.certificate_generation < self.lock.generation

    def mark_certificate_replaced(self, generation: int) -> None:
        """Record that the node's certificate and key have been replaced for this autolock generation. No certificate
        whose key was written before that generation is still valid.
        """
        self._save_lock(evolve(self.lock, certificate_generation=generation), self._keys, self._wrapper)

    def reset_generation(self) -> None:
        """Reset the autolock generation, so that the next autolock state is accepted whatever its generation. Call this
        when the manager's copy of the store is being deleted.

        The current unlock key keeps working until the next state is applied. The reset is needed because a forced new
        cluster may have a lower generation than the managers that it left behind.
        """
        if self.lock.generation and not self.needs_key:
            self._save_lock(
                evolve(self.lock, generation=0, data_key_generation=0, certificate_generation=0),
                self._keys,
                self._wrapper,
            )

    def remove_lock(self) -> None:
        """Disable autolock and decrypt all files. This is required on a node that is not a manager.

        If the node crashes partway through and then becomes a manager again, it accepts any autolock generation.
        """
        if self._files.read(LOCK_FILE) is not None:
            self._save_lock(AutolockState(is_settled=False), self._keys, None)
            for _ in self.rewrite_files():
                pass
            self.remove(LOCK_FILE)

    # --- helpers ---------------------------------------------------------------------------------------------------
    def _set_file_keys(self, keys: tuple[bytes, ...], salt: bytes) -> None:
        self._keys = keys
        self._sealer = Sealer(keys[0], salt, keys[1:])

    def _save_lock(self, lock: AutolockState, keys: tuple[bytes, ...], key_sealer: Sealer | None) -> None:
        """Persist a lock state with these file keys, and only then make it the current state."""
        plain = b"".join(keys)
        lock = evolve(lock, keys=key_sealer.seal(plain, _FILE_KEYS_LOCATION) if key_sealer is not None else plain)
        content = {
            "generation": lock.generation,
            "locked": lock.is_locked,
            "keys": lock.keys.hex(),
            "settled": lock.is_settled,
            "data_key_generation": lock.data_key_generation,
            "certificate_generation": lock.certificate_generation,
        }
        self._files.write(LOCK_FILE, json.dumps(content).encode() + b"\n")
        self.lock, self._wrapper = lock, key_sealer

    def _decode_lock(self, data: bytes) -> AutolockState:
        try:
            fields: dict[str, Any] = parse_json(data)
            keys = bytes.fromhex(fields["keys"])
            lock = AutolockState(
                int(fields["generation"]),
                bool(fields["locked"]),
                keys,
                bool(fields["settled"]),
                int(fields["data_key_generation"]),
                int(fields.get("certificate_generation", 0)),  # earlier versions never replaced the certificate
            )
            if not keys if lock.is_locked else len(keys) % DATA_KEY_BYTES:
                raise ValueError("the file encryption keys are missing")
        except (ValueError, KeyError, TypeError, OverflowError) as error:
            raise self._make_corruption_error(LOCK_FILE, f"{type(error).__name__}") from None
        return lock

    def _make_corruption_error(self, name: str, reason: str) -> StateDirError:
        text = (
            f"{self.root / name} is damaged: {reason}. Restore the file from a backup; or, if other managers "
            "have a quorum, erase the directory and join again"
        )
        return StateDirError(ErrorCode.PRECONDITION, text, {"path": str(self.root / name)})


def _split_keys(keys: bytes) -> tuple[bytes, ...]:
    return tuple(keys[offset : offset + DATA_KEY_BYTES] for offset in range(0, len(keys), DATA_KEY_BYTES))
