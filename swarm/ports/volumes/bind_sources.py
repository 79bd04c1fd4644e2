"""Creates the missing source of a bind mount, unless its disk may not be mounted. Every function blocks.

If the directory were created below an unused mount point, the service would start without its data, and mounting the
disk later would hide what the service has written.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.model.reports.host_checks import NewDirectory

FSTAB = Path("/etc/fstab")
UNIT_DIRECTORY = Path("/etc/systemd/system")
MOUNT_TABLE = Path("/proc/self/mounts")
EMPTY_BY_DEFAULT = frozenset({"/srv", "/opt", "/home", "/root", "/tmp", "/var/tmp", "/var/opt", "/var/local"})
"""Standard directories that are normally empty on a new host. Any other empty directory may be an unused mount point."""
DIRECTORY_MODE = 0o755
_ESCAPE_PATTERN = re.compile(r"\\([0-7]{3})")


def create_source(directory: NewDirectory, owner: tuple[int, int], *, is_dry_run: bool) -> str:
    """Create a directory and its parents. Return the reason if that is unsafe or fails, and otherwise an empty string.

    `owner` holds the user and group IDs that a container's root user has on the host.
    """
    path = Path(directory.path)
    try:
        missing = [it for it in (path, *path.parents) if not it.exists()]
        if missing and (obstacle := _find_obstacle(missing, directory.required_parents)):
            return obstacle
        for new in () if is_dry_run else reversed(missing):
            new.mkdir(exist_ok=True)
            new.chmod(DIRECTORY_MODE)  # the daemon's umask would lock other users out
            if any(owner):
                os.chown(new, *owner)
    except OSError as error:
        return f"of an error at {error.filename}: {error.strerror}"
    return ""


def _find_obstacle(missing: list[Path], required_parents: tuple[str, ...]) -> str:
    """Return why a directory must not be created, or an empty string. `missing` lists it and then its missing parents."""
    path, parent = Path(os.path.realpath(missing[0])), missing[-1].parent.resolve()
    mounted = set(_read_mount_points(MOUNT_TABLE))
    for point in sorted({Path(os.path.realpath(it)) for it in _list_configured_mount_points()} - mounted):
        if path.is_relative_to(point) and point != Path("/"):
            return f"the disk that belongs at {point} is not mounted"
    if missing[-1].is_symlink():
        return f"the link {missing[-1]} leads nowhere"
    if required := [it for it in required_parents if Path(it) in missing]:
        return f"another mount needs {required[0]}, which is missing too"
    if parent not in mounted and str(parent) not in EMPTY_BY_DEFAULT and not any(parent.iterdir()):
        return f"{parent} is empty, and may be the mount point of a disk that is not mounted"
    if not os.access(parent, os.W_OK | os.X_OK):
        return f"the daemon cannot write to {parent}"
    return ""


def _list_configured_mount_points() -> Iterator[Path]:
    with suppress(FileNotFoundError):
        yield from _read_mount_points(FSTAB)
    for unit in UNIT_DIRECTORY.glob("*.mount"):
        with suppress(FileNotFoundError):
            settings = (line.partition("=") for line in unit.read_text(errors="surrogateescape").splitlines())
            yield from (Path(value.strip()) for key, _, value in settings if key.strip() == "Where")


def _read_mount_points(table: Path) -> Iterator[Path]:
    """Yield the mount points in a file that has the format of fstab(5)."""
    for fields in map(str.split, table.read_text(errors="surrogateescape").splitlines()):
        if len(fields) > 1 and not fields[0].startswith("#") and fields[1].startswith("/"):
            yield Path(_ESCAPE_PATTERN.sub(lambda match: chr(int(match[1], 8)), fields[1]))
