"""Names of the files in the transfer process's state directory, and the threshold for a full disk."""

from __future__ import annotations

import os
from contextlib import suppress

CATALOG_FILE = "images.json"
"""Lists the images that this node can serve."""
OWN_TAGS_FILE = "tags.json"
"""Records when swarm itself has tagged each image."""
REGISTRY_FILE = "registry.json"
"""Holds the port and the password of the loopback registry."""
REMOVED_NODES_FILE = "removed.json"
"""The file that lists the removed nodes. The saved list is used from the daemon's start until a leader sends a new list."""
PAUSED_CONTAINERS_FILE = "paused.json"
"""Lists the containers that are paused for a snapshot, so that the next process can unpause them if this one is killed."""
BLOBS_DIRECTORY = "layers"
IMPORTS_DIRECTORY = "compose-imports"
"""Holds an `ImportRecord` for each Compose project that is being imported, or has been."""

DISK_FULL_RATIO = 0.85
"""The fraction of used disk space above which cached blobs and unneeded images are deleted without the usual delay."""


def is_disk_full(*directories: str) -> bool:
    """Return whether any of the directories is on a nearly full disk. An inaccessible directory is ignored."""
    for directory in directories:
        with suppress(OSError):
            space = os.statvfs(directory)
            if space.f_bavail < (1 - DISK_FULL_RATIO) * space.f_blocks:
                return True
    return False
