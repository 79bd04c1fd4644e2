"""Saves the intact blobs of damaged packs with a restic before 0.17, which has no `repair packs`.

Such a restic can only leave a whole pack out of its index. The backups that need only its intact blobs would be lost with
it. `restic copy` uploads the blobs that a repository's index lacks, so it can put those back:

1. `record_packs` saves the packs' index entries, because a damaged pack may have lost its own table of contents. The
   record is a snapshot in the repository, so that any node can finish an interrupted salvage.
2. The caller removes the packs from the index.
3. `salvage_recorded_packs` builds a local repository from those packs and all trees, whose index lists only the blobs
   that pass authentication. It copies the tree of each damaged snapshot from there, and removes its own snapshots.

Those snapshots have no `entries` tag, so they never count as backups. Nothing is decrypted on the local disk.
`design.rst` in restic's documentation describes the file formats.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeAlias

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from swarm.model.backups.targets import RepositoryAccess
from swarm.ports import threads
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.backups.restic_process import ResticCommand
from swarm.ports.backups.restic_runner import ResticRunner

SALVAGED_PACKS_MAX = 16
"""The number of data packs that are salvaged at a time. Each takes about 16 MiB of the local disk."""
_HOST = "swarm-salvage"
"""The host name that marks the snapshots of a salvage."""
_DATE = "1971-01-01"
"""The date of those snapshots, so that none is restic's `latest`."""
_RECORD_NAME = "packs.json"
_NONCE_BYTES = _MAC_BYTES = 16

Blob: TypeAlias = Mapping[str, Any]
Packs: TypeAlias = dict[str, list[Blob]]
"""The index entries of each pack, by the pack's ID."""
FindDamaged: TypeAlias = Callable[[Sequence[str]], Awaitable[list[str]]]
"""A function that takes snapshot IDs, and returns the IDs of the snapshots that need data missing from the index."""


async def record_packs(runner: ResticRunner, access: RepositoryAccess, packs: Collection[str]) -> None:
    """Save the index entries of these packs in the repository."""
    if packs:
        record = _build_index(await _read_index(runner, access, lambda id, blobs: id in packs))
        source = ["--stdin", f"--stdin-filename={_RECORD_NAME}", f"--host={_HOST}", f"--time={_DATE} 00:00:00"]
        await runner.run_with_lock(access, ResticCommand(["backup", *source], input=json.dumps(record).encode()))


async def salvage_recorded_packs(runner: ResticRunner, access: RepositoryAccess, find_damaged: FindDamaged) -> None:
    """Upload the intact blobs of all recorded packs again, as far as snapshots need them, and remove the records."""
    own, trees = await _list_snapshots(runner, access)
    if not own:
        return
    recorded: Packs = {}
    for snapshot in [id for id, is_record in own.items() if is_record]:
        with _skip_lost_data():
            record = await runner.read(access, "dump", "--", snapshot, f"/{_RECORD_NAME}")
            recorded |= await threads.run_sync(_parse_index, record)
    tree_packs = await _read_index(runner, access, lambda id, blobs: _has_trees(blobs))
    tree_packs |= {id: blobs for id, blobs in recorded.items() if _has_trees(blobs)}
    data_packs = [(id, blobs) for id, blobs in recorded.items() if id not in tree_packs]
    config, master_key = await runner.read(access, "cat", "config"), await runner.read(access, "cat", "masterkey")
    with runner.create_scratch_directory() as directory:
        source = await threads.run_sync(_LocalRepository, directory, config, master_key)
        await _download_packs(runner, access, tree_packs, source)
        for start in range(0, len(data_packs) or 1, SALVAGED_PACKS_MAX):
            batch = dict(data_packs[start : start + SALVAGED_PACKS_MAX])
            await _download_packs(runner, access, batch, source)
            for snapshot in await find_damaged(list(trees)):
                await _copy_tree(runner, access, trees[snapshot], source)
            await threads.run_sync(source.remove_packs, batch)
    own, _ = await _list_snapshots(runner, access)
    await runner.run_exclusively(access, ResticCommand(["forget", "--", *own]))


async def _list_snapshots(runner: ResticRunner, access: RepositoryAccess) -> tuple[dict[str, bool], dict[str, str]]:
    """Return two maps by snapshot ID.

    The first has the snapshots that a salvage created, each with whether it is a record of packs. The second has the
    root tree of every other snapshot.
    """
    output = await runner.read(access, "snapshots", "--json")
    with _report_invalid("the list of snapshots"):
        snapshots = json.loads(output) or ()
        own = {it["id"]: it["paths"] == [f"/{_RECORD_NAME}"] for it in snapshots if it.get("hostname") == _HOST}
        return own, {it["id"]: it["tree"] for it in snapshots if it["id"] not in own}


async def _read_index(
    runner: ResticRunner, access: RepositoryAccess, is_wanted: Callable[[str, Sequence[Blob]], bool]
) -> Packs:
    packs: Packs = {}
    for name in (await runner.read(access, "list", "index")).decode().split():
        listed = await threads.run_sync(_parse_index, await runner.read(access, "cat", "--", "index", name))
        packs |= {id: blobs for id, blobs in listed.items() if is_wanted(id, blobs)}
    return packs


async def _download_packs(
    runner: ResticRunner, access: RepositoryAccess, packs: Packs, destination: _LocalRepository
) -> None:
    for id, blobs in packs.items():
        pieces: list[bytes] = []
        command = ResticCommand(["--no-lock", "cat", "pack", id], on_output=pieces.append, cache_option="--no-cache")
        with _skip_lost_data():
            await runner.run(access, command)
            await threads.run_sync(destination.add_pack, id, b"".join(pieces), blobs)


async def _copy_tree(runner: ResticRunner, access: RepositoryAccess, tree: str, source: _LocalRepository) -> None:
    """Upload the blobs of a tree that `source` has. restic skips missing file blobs, but fails if a subtree is missing."""
    snapshot = await threads.run_sync(source.add_snapshot, tree)
    arguments = ["copy", f"--from-repo={source.root}", "--from-password-file=/dev/stdin", snapshot]
    with _skip_lost_data():
        await runner.run_with_lock(access, ResticCommand(arguments, input=source.password, cache_option="--no-cache"))


@contextmanager
def _skip_lost_data() -> Iterator[None]:
    try:
        yield
    except ResticError as error:
        if error.kind is not ResticErrorKind.DAMAGED:
            raise


@contextmanager
def _report_invalid(subject: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, LookupError, TypeError, AttributeError):
        raise ResticError(ResticErrorKind.OTHER, f"cannot parse {subject}") from None


def _parse_index(text: bytes) -> Packs:
    """Return the packs of an index file. Any node that writes to the repository can choose its content."""
    packs: Packs = {}
    with _report_invalid("the repository's index"):
        for pack in json.loads(text)["packs"]:
            has_numbers = all(type(it["offset"]) is type(it["length"]) is int for it in pack["blobs"])
            if not (has_numbers and re.fullmatch(r"[0-9a-f]{64}", pack["id"])):
                raise ValueError
            packs.setdefault(pack["id"], []).extend(pack["blobs"])
    return packs


def _build_index(packs: Packs) -> dict[str, object]:
    return {"packs": [{"id": id, "blobs": blobs} for id, blobs in packs.items()]}


def _has_trees(blobs: Sequence[Blob]) -> bool:
    return any(blob.get("type") == "tree" for blob in blobs)


class _LocalRepository:
    """A temporary repository that shares the damaged repository's master key, so that it can hold the same packs unchanged.

    All methods block.
    """

    def __init__(self, root: Path, config: bytes, master_key: bytes) -> None:
        self.root, self.password = root, os.urandom(32).hex().encode()
        self._index_files: dict[str, Path] = {}
        with _report_invalid("the repository's key"):
            parts = json.loads(master_key)
            self._key = b"".join(map(base64.b64decode, (parts["encrypt"], parts["mac"]["k"], parts["mac"]["r"])))
        for name in ("data", "index", "keys", "locks", "snapshots"):
            (root / name).mkdir()
        (root / "config").write_bytes(_encrypt(self._key, config))
        # The password is random, so the key derivation need not be expensive.
        salt = os.urandom(64)
        wrapped = _encrypt(hashlib.scrypt(self.password, salt=salt, n=2, r=1, p=1, dklen=64), master_key)
        fields = {"salt": base64.b64encode(salt).decode(), "data": base64.b64encode(wrapped).decode()}
        self._add_file("keys", json.dumps({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, **fields}).encode())

    def add_pack(self, id: str, content: bytes, blobs: Sequence[Blob]) -> None:
        """Store a pack, and list its intact blobs in the index."""
        path = self._locate_pack(id)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
        distinct = {blob["offset"]: blob for blob in blobs}  # two index files may list one pack
        intact = [it for at, it in distinct.items() if _is_authentic(self._key, content[at : at + it["length"]])]
        self._index_files[id] = self._add_document("index", _build_index({id: intact}))

    def remove_packs(self, ids: Collection[str]) -> None:
        for id in self._index_files.keys() & ids:
            self._index_files.pop(id).unlink()
            self._locate_pack(id).unlink()

    def add_snapshot(self, tree: str) -> str:
        """Create a snapshot of a tree, and return its ID."""
        snapshot = {"time": f"{_DATE}T00:00:00Z", "tree": tree, "paths": ["/"], "hostname": _HOST}
        return self._add_document("snapshots", snapshot).name

    def _locate_pack(self, id: str) -> Path:
        return self.root / "data" / id[:2] / id

    def _add_document(self, directory: str, document: object) -> Path:
        return self._add_file(directory, _encrypt(self._key, json.dumps(document).encode()))

    def _add_file(self, directory: str, content: bytes) -> Path:
        path = self.root / directory / hashlib.sha256(content).hexdigest()
        path.write_bytes(content)
        return path


def _encrypt(key: bytes, plaintext: bytes) -> bytes:
    """Encrypt with AES-256-CTR and authenticate with Poly1305-AES.

    `key` is the 32-byte encryption key, followed by the two 16-byte keys of the MAC.
    """
    nonce = os.urandom(_NONCE_BYTES)
    ciphertext = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(plaintext)
    return nonce + ciphertext + _compute_mac(key, nonce, ciphertext)


def _is_authentic(key: bytes, message: bytes) -> bool:
    nonce, ciphertext, mac = message[:_NONCE_BYTES], message[_NONCE_BYTES:-_MAC_BYTES], message[-_MAC_BYTES:]
    return len(message) >= _NONCE_BYTES + _MAC_BYTES and mac == _compute_mac(key, nonce, ciphertext)


def _compute_mac(key: bytes, nonce: bytes, ciphertext: bytes) -> bytes:
    pad = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    return Poly1305.generate_tag(key[48:] + pad, ciphertext)
