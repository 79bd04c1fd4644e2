"""Lists the releases, from `tests/testdata/released/releases.txt`, and takes their programs from the Git history."""

from __future__ import annotations

import subprocess
from pathlib import Path

from attrs import frozen

from swarm.model.features import VERSION
from swarm.model.holds import OLDEST_HELD_VERSION

ROOT = Path(__file__).parents[2]
RECORDINGS = ROOT / "tests/testdata/released"
TABLE = RECORDINGS / "releases.txt"


@frozen
class Release:
    commit: str
    version: str
    protocol: int

    def __str__(self) -> str:
        return f"{self.version}-{self.commit}"

    @property
    def recording(self) -> Path:
        """The directory that `tests/released/record.py` wrote for this release."""
        return RECORDINGS / self.commit

    def probe_history(self) -> str:
        """Return why the release's commit is unavailable, or "". For `needs("git", probe=...)`."""
        if subprocess.run(["git", "cat-file", "-e", self.commit], cwd=ROOT, capture_output=True).returncode == 0:
            return ""
        return (
            f"this checkout lacks commit {self.commit} of release {self.version}: "
            "use a full clone, or run `git fetch --unshallow`"
        )

    def extract_program(self, parent: Path) -> Path:
        """Return a new directory under `parent` that contains the release's `swarm` package."""
        directory = parent / self.commit
        directory.mkdir()
        archive = subprocess.check_output(["git", "archive", self.commit, "swarm"], cwd=ROOT)
        subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)
        return directory


RELEASES = [
    Release(commit, version, int(protocol))
    for commit, version, protocol in map(str.split, TABLE.read_text().splitlines()[1:])
]
"""All releases, oldest first."""
HELD_RELEASE = next(release for release in RELEASES if release.protocol == OLDEST_HELD_VERSION)
"""The oldest release to which a held upgrade can be undone."""
LAST_RELEASE = next(release for release in reversed(RELEASES) if release.protocol < VERSION)
"""The newest release with an older protocol, from which most clusters are upgraded."""
