"""Repairs a repository whose files were lost or corrupted, and finds the snapshots that have suffered.

restic stores data in packs, and trusts its index to say which packs hold what. Rebuilding the index handles lost packs
and lost index files. A pack that was corrupted in place stays in the index, and only reading all data finds it:

- restic 0.17 and newer copy the readable parts of such a pack, and delete it.
- Older versions have no command for this, so the pack is left out of the index, and `restic_salvage.py` copies its
  readable parts. Its file stays on the target until the next prune.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from functools import partial

from swarm.model.backups.targets import RepositoryAccess
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.backups.restic_errors import parse_damaged_pack
from swarm.ports.backups.restic_process import ResticCommand
from swarm.ports.backups.restic_runner import ResticRunner
from swarm.ports.backups.restic_salvage import SALVAGED_PACKS_MAX as SALVAGED_PACKS_MAX
from swarm.ports.backups.restic_salvage import record_packs, salvage_recorded_packs

SALVAGE_VERSION_MIN = (0, 17)
_PACK_BYTES_MAX = 2**32


async def repair_repository(runner: ResticRunner, access: RepositoryAccess) -> None:
    """Make the index list exactly the data that can be read."""
    has_repair_command = await runner.read_version() >= SALVAGE_VERSION_MIN
    save_packs = _salvage_packs if has_repair_command else record_packs
    # A truncated pack has lost its table of contents, so it can be salvaged only with the old index.
    await save_packs(runner, access, await _find_damaged_packs(runner, access, reads_data=False))
    rebuild = ["repair", "index"] if has_repair_command else ["rebuild-index"]
    await runner.run_exclusively(access, ResticCommand(rebuild, cache_option="--no-cache"))
    corrupted = await _find_damaged_packs(runner, access, reads_data=True)
    await save_packs(runner, access, corrupted)
    if not has_repair_command:
        if corrupted:
            await _remove_packs_from_index(runner, access, corrupted)
        await salvage_recorded_packs(runner, access, partial(find_damaged_snapshots, runner, access))


async def _find_damaged_packs(runner: ResticRunner, access: RepositoryAccess, *, reads_data: bool) -> list[str]:
    packs: set[str] = set()
    options = ["--read-data"] if reads_data else []

    def collect(line: str) -> None:
        if pack := parse_damaged_pack(line):
            packs.add(pack)

    try:
        await runner.run_exclusively(access, ResticCommand(["check", *options], on_error_line=collect))
    except ResticError as error:
        # restic lists the truncated packs first, and may then be stopped while it retries a tree in one of them.
        if error.kind is not ResticErrorKind.DAMAGED or (error.is_aborted and reads_data):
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
