"""Repairs a repository whose files were lost or corrupted, and finds the snapshots that have suffered.

restic stores data in packs, and trusts its index to say which packs hold what. Rebuilding the index handles lost packs
and lost index files. A pack that was corrupted in place stays in the index, and only reading all data finds it:

- restic 0.17 and newer copy the readable parts of such a pack, and delete it.
- Older versions have no command for this, so the whole pack is left out of the index. Its file stays on the target, because
  restic refuses to prune while a snapshot needs data that the index does not list.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from swarm.model.backups.targets import RepositoryAccess
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.backups.restic_errors import parse_damaged_pack
from swarm.ports.backups.restic_process import ResticCommand
from swarm.ports.backups.restic_runner import ResticRunner

SALVAGE_VERSION_MIN = (0, 17)
SALVAGED_PACKS_MAX = 16
"""The number of packs that one restic process salvages. It saves a copy of each, about 16 MiB, on the local disk."""
_PACK_BYTES_MAX = 2**32


async def repair_repository(runner: ResticRunner, access: RepositoryAccess) -> None:
    """Make the index list exactly the data that can be read."""
    can_salvage = await runner.read_version() >= SALVAGE_VERSION_MIN
    if can_salvage:
        # A truncated pack has lost its table of contents, so it can be salvaged only with the old index.
        await _salvage_packs(runner, access, await _find_damaged_packs(runner, access))
    rebuild = ["repair", "index"] if can_salvage else ["rebuild-index"]
    await runner.run_exclusively(access, ResticCommand(rebuild, cache_option="--no-cache"))
    if packs := await _find_damaged_packs(runner, access, "--read-data"):
        await (_salvage_packs if can_salvage else _remove_packs_from_index)(runner, access, packs)


async def _find_damaged_packs(runner: ResticRunner, access: RepositoryAccess, *options: str) -> list[str]:
    packs: set[str] = set()

    def collect(line: str) -> None:
        if pack := parse_damaged_pack(line):
            packs.add(pack)

    try:
        await runner.run_exclusively(access, ResticCommand(["check", *options], on_error_line=collect))
    except ResticError as error:
        if error.kind is not ResticErrorKind.DAMAGED or error.is_aborted:
            raise
    return sorted(packs)


async def _salvage_packs(runner: ResticRunner, access: RepositoryAccess, packs: Sequence[str]) -> None:
    for start in range(0, len(packs), SALVAGED_PACKS_MAX):
        with runner.create_scratch_directory() as directory:
            arguments = ["repair", "packs", *packs[start : start + SALVAGED_PACKS_MAX]]
            await runner.run_exclusively(access, ResticCommand(arguments, directory, cache_option="--no-cache"))


async def _remove_packs_from_index(runner: ResticRunner, access: RepositoryAccess, packs: Sequence[str]) -> None:
    """Rebuild the index with a cache in which the packs consist of zeros. restic prefers its cache to the target, and
    skips a pack whose table of contents is invalid.
    """
    repository_id = json.loads(await runner.read(access, "cat", "config"))["id"]
    if not re.fullmatch(r"[0-9a-f]{64}", repository_id):
        raise ResticError(ResticErrorKind.OTHER, "the repository's ID is invalid")
    with runner.create_scratch_directory() as cache:
        for pack in packs:
            path = cache / repository_id / "data" / pack[:2] / pack
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as file:
                file.truncate(_PACK_BYTES_MAX)
        command = ResticCommand(["rebuild-index", "--read-all-packs"], cache_option=f"--cache-dir={cache}")
        await runner.run_exclusively(access, command)


async def find_damaged_snapshots(runner: ResticRunner, access: RepositoryAccess, snapshots: Sequence[str]) -> list[str]:
    """Return the snapshots that need data which the index does not list, in the given order.

    `restic stats` looks up all data of its snapshots in the index, but does not say which snapshot failed. So the list is
    bisected.
    """
    if not snapshots:
        return []
    try:
        await runner.read(access, "stats", "--mode=raw-data", "--", *snapshots)
    except ResticError as error:
        if error.kind is not ResticErrorKind.DAMAGED:
            raise
        if len(snapshots) == 1:
            return list(snapshots)
        middle = len(snapshots) // 2
        return [
            *await find_damaged_snapshots(runner, access, snapshots[:middle]),
            *await find_damaged_snapshots(runner, access, snapshots[middle:]),
        ]
    return []
