"""Seals a manager's secret files while its cluster locks its managers, so that its disk alone opens nothing.

The files are sealed with a file key, and `pki/lock.json` holds that key, sealed with the unlock key that only people
have. So one write of that file takes a manager from one unlock key to the next: after a crash at any moment it opens
with the old one or with the new one. The files are then rewritten one by one. Until that is done, `lock.json` keeps the
former file key too, and any file may be in its old or its new form.

A vault is a `Files` port in front of another, and leaves all other files alone. A disk full in the middle delays the
rest. Keys are in memory only while the manager runs; no error or repr shows one.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from attrs import evolve, field, frozen

from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import Files, StateDirError, parse_json
from swarm.ports.storage.seal import DATA_KEY_BYTES, SALT_BYTES, SealBroken, Sealer
from swarm.runtime.errors import ErrorCode

LOCK_FILE = "pki/lock.json"
SECRET_FILES = ("pki/node.pem", "raft/data.key", "pki/tunnel.json", "pki/join.json", "pki/founding.json")
SEALED = b"swarm sealed file\n"
"""The beginning of a sealed file. No secret file begins like that otherwise."""
_PLACE = b"file keys"


@frozen
class Lock:
    """The content of `lock.json`."""

    generation: int = 0
    """Counts the changes of the cluster's lock. A manager follows only a later one, since its copy of the store may be
    behind its disk after a crash."""
    is_locked: bool = False
    keys: bytes = field(default=b"", repr=False)
    """File keys, newest first: sealed with the unlock key if `is_locked`. Without a lock there are some only until the
    last file is plain again."""
    is_settled: bool = True
    """Every file has the form that the lock demands."""
    data_key_generation: int = 0
    """The generation that the data key was last replaced for."""
    certificate_generation: int = 0
    """The same for the node's certificate and its key."""


class Vault:
    """`ports.storage.files.Files` with sealed secret files. Reading one fails until `open` has succeeded."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._keys: tuple[bytes, ...] = ()
        self._sealer: Sealer | None = None
        self._wrapper: Sealer | None = None
        """Seals the file keys with the unlock key."""
        self.lock = Lock()
        data = files.read(LOCK_FILE)
        if data is not None:
            self.lock = self._decode(data)
            if self.lock.keys and not self.lock.is_locked:
                self._use(_split(self.lock.keys), bytes(SALT_BYTES))

    # --- files -----------------------------------------------------------------------------------------------------
    @property
    def root(self) -> Path:
        return self._files.root

    def read(self, name: str) -> bytes | None:
        """The plain content of the file; None when there is none."""
        data = self._files.read(name)
        if data is None or name not in SECRET_FILES or not data.startswith(SEALED):
            return data
        if self._sealer is None:
            text = f"{self.root / name} is sealed: this manager is locked"
            raise StateDirError(ErrorCode.PRECONDITION, text, {"hint": "swarm unlock asks for the key"})
        try:
            return self._sealer.open(data[len(SEALED) :], name.encode())
        except SealBroken as error:
            raise self._damaged(name, str(error)) from None

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Replace the whole file, sealed if it is secret and the manager is locked."""
        if name in SECRET_FILES and self.lock.is_locked:
            if self._sealer is None:
                raise StateDirError(ErrorCode.PRECONDITION, "this manager is locked", {"hint": "swarm unlock"})
            data = SEALED + self._sealer.seal(data, name.encode())
        self._files.write(name, data, mode=mode)

    def remove(self, name: str) -> None:
        """Remove a file, or a directory and everything in it. The lock goes with its file."""
        self._files.remove(name)
        if name == LOCK_FILE or LOCK_FILE.startswith(name + "/"):
            self.lock, self._keys, self._sealer, self._wrapper = Lock(), (), None, None

    def names(self) -> list[str]:
        return self._files.names()

    def close(self) -> None:
        self._files.close()

    # --- the lock --------------------------------------------------------------------------------------------------
    @property
    def needs_key(self) -> bool:
        """Whether secret files cannot be read before somebody gives the unlock key."""
        return self.lock.is_locked and self._sealer is None

    def open(self, unlock_key: bytes, entropy: Entropy) -> bool:
        """Open the vault. Returns False if this is not the key."""
        wrapper = Sealer(unlock_key, entropy.bytes(SALT_BYTES))
        try:
            keys = _split(wrapper.open(self.lock.keys, _PLACE))
        except SealBroken:
            return False
        self._wrapper = wrapper
        self._use(keys, entropy.bytes(SALT_BYTES))
        return True

    def follow(self, generation: int, unlock_key: bytes, entropy: Entropy) -> None:
        """Be locked with this key, or with an empty one not at all. Durable on return; `settle` does the rest.

        Does nothing unless the generation is later than the present one.
        """
        if generation <= self.lock.generation:
            return
        keys, wrapper = self._keys, None
        if unlock_key:
            keys = (entropy.bytes(DATA_KEY_BYTES), *keys)
            wrapper = Sealer(unlock_key, entropy.bytes(SALT_BYTES))
        settled = not keys  # a manager that never was locked stays as it is
        known = self.lock.data_key_generation if unlock_key else generation
        lock = Lock(generation, bool(unlock_key), b"", settled, known, self.lock.certificate_generation)
        self._put(lock, keys, wrapper)
        if keys:
            self._use(keys, entropy.bytes(SALT_BYTES))

    def settle(self) -> Iterator[None]:
        """Give every secret file the form that the lock demands, and forget former file keys. Yields after each write,
        so that the caller can let others run."""
        if self.lock.is_settled or self.needs_key:
            return
        for name in SECRET_FILES:
            data = self.read(name)
            if data is not None:
                self.write(name, data)
                yield
        keys = self._keys[:1] if self.lock.is_locked else ()
        self._put(evolve(self.lock, is_settled=True), keys, self._wrapper)
        self._keys = keys
        yield

    @property
    def wants_data_key(self) -> bool:
        """Whether the data key is from before the present lock."""
        return self.lock.is_locked and self.lock.data_key_generation < self.lock.generation

    def data_key_replaced(self) -> None:
        """Note that the data key is as new as the lock."""
        self._put(evolve(self.lock, data_key_generation=self.lock.generation), self._keys, self._wrapper)

    @property
    def wants_certificate(self) -> bool:
        """Whether the key of the node's certificate may be from before the present lock."""
        return self.lock.is_locked and self.lock.certificate_generation < self.lock.generation

    def certificate_replaced(self, generation: int) -> None:
        """Note that only certificates count whose keys were never written before the lock had this generation."""
        self._put(evolve(self.lock, certificate_generation=generation), self._keys, self._wrapper)

    def forget_generation(self) -> None:
        """Follow any lock from now on, since this manager's copy of the store goes. The present key opens it until then.

        A forced new cluster may have fewer changes of its lock behind it than the managers that it left behind.
        """
        if self.lock.generation and not self.needs_key:
            self._put(
                evolve(self.lock, generation=0, data_key_generation=0, certificate_generation=0),
                self._keys,
                self._wrapper,
            )

    def lift(self) -> None:
        """Keep no lock, as on a node that is no manager. If it is one again after a crash in the middle, it follows any
        lock."""
        if self._files.read(LOCK_FILE) is not None:
            self._put(Lock(is_settled=False), self._keys, None)
            for _ in self.settle():
                pass
            self.remove(LOCK_FILE)

    # --- inside ----------------------------------------------------------------------------------------------------
    def _use(self, keys: tuple[bytes, ...], salt: bytes) -> None:
        self._keys = keys
        self._sealer = Sealer(keys[0], salt, keys[1:])

    def _put(self, lock: Lock, keys: tuple[bytes, ...], wrapper: Sealer | None) -> None:
        """Make a lock with these file keys durable, then count on it."""
        plain = b"".join(keys)
        lock = evolve(lock, keys=wrapper.seal(plain, _PLACE) if wrapper is not None else plain)
        content = {
            "generation": lock.generation,
            "locked": lock.is_locked,
            "keys": lock.keys.hex(),
            "settled": lock.is_settled,
            "data_key_generation": lock.data_key_generation,
            "certificate_generation": lock.certificate_generation,
        }
        self._files.write(LOCK_FILE, json.dumps(content).encode() + b"\n")
        self.lock, self._wrapper = lock, wrapper

    def _decode(self, data: bytes) -> Lock:
        try:
            found: dict[str, Any] = parse_json(data)
            keys = bytes.fromhex(found["keys"])
            lock = Lock(
                int(found["generation"]),
                bool(found["locked"]),
                keys,
                bool(found["settled"]),
                int(found["data_key_generation"]),
                int(found.get("certificate_generation", 0)),  # earlier versions never replaced it
            )
            if not keys if lock.is_locked else len(keys) % DATA_KEY_BYTES:
                raise ValueError("file keys are missing")
        except (ValueError, KeyError, TypeError, OverflowError) as error:
            raise self._damaged(LOCK_FILE, f"{type(error).__name__}") from None
        return lock

    def _damaged(self, name: str, why: str) -> StateDirError:
        text = (
            f"{self.root / name} is damaged: {why}. Restore it from a copy; or, if other managers have a quorum, erase the "
            "directory and join again"
        )
        return StateDirError(ErrorCode.PRECONDITION, text, {"path": str(self.root / name)})


def _split(keys: bytes) -> tuple[bytes, ...]:
    return tuple(keys[at : at + DATA_KEY_BYTES] for at in range(0, len(keys), DATA_KEY_BYTES))
