"""Strips a conda environment down to the packages that the `swarm` command needs, and copies their licenses to `licenses/`.

Run as `slim.py FOLDER`. None of the remaining packages is under the GPL. Python packages ship their own license files.
"""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

KEPT = (
    "bzip2",
    "libexpat",
    "libffi",
    "liblzma",
    "libmpdec",
    "libsqlite",
    "libuuid",
    "libzlib",
    "openssl",
    "pip",
    "python",
    "zstd",
)


def slim(tree: Path) -> None:
    """Copy the licenses of the packages in `KEPT`, and delete the files of all other packages."""
    for record in sorted((tree / "conda-meta").glob("*.json")):
        package = json.loads(record.read_bytes())
        if package["name"] in KEPT:
            licences = Path(package["extracted_package_dir"], "info/licenses")
            if licences.is_dir():  # SQLite, in the public domain, has none
                shutil.copytree(licences, tree / "licenses" / package["name"])
        else:
            for file in package["files"]:
                (tree / file).unlink(missing_ok=True)


if __name__ == "__main__":
    slim(Path(sys.argv[1]))
