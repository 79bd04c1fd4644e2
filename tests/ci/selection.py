"""Selects the long tests that `.ci/run` runs: `python -m tests.ci.selection files | extra | plants SHARES`.

The selection depends only on the turn (SWARM_CI_TURN) and the changed paths. Consecutive turns together select
everything, and the widest change adds only `RELATED_FILES_MAX` files and one step. Files are selected whole, because
their tests share clusters.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Collection, Iterable
from pathlib import Path, PurePath

from tests.order import COSTLY, SLOW

ROOT = Path(__file__).parents[2]
ALWAYS = (
    "tests/released/",
    "tests/integration/test_upgrade.py",
    "tests/integration/test_live_upgrade.py",
    "tests/deployer/",
    "tests/integration/test_access_tokens.py",
    "tests/integration/test_deployers.py",
    "tests/integration/test_users.py",
    *COSTLY,
)
"""The tests of released data and of permissions, and those that `make test` leaves out only to save time."""
IN_OTHER_STEPS = ("tests/sim/", "tests/benchmarks/", "tests/chaos/test_random.py", "tests/dataplane/test_restarts.py")
"""The tests that other steps run, or only `.ci/full`."""
EXTRA_STEPS = {
    "benchmarks": ("benchmarks/", "tests/benchmarks/"),
    "missing-tools": ("tests/missing_tools.py", "tests/needs.py", ".ci/bare"),
    "old-nft": ("swarm/plan/published_ports/", "swarm/ports/published_ports/", "tests/lab/distributions/"),
}
"""The steps that run only after a change to one of their paths."""
MARKERS = re.compile(r"mark\.(needs|slow)\b|loop_disk|ports\.backups\.repositories")
"""Matches the markers, and the helpers that add them to the tests that use them."""
FILE_SHARES = 3
RELATED_FILES_MAX = 15
"""About a tenth of the candidates."""
RECENT_COMMITS = 50
"""The default extent of the change. A fresh clone does not tell which commit was tested last."""


def select_share(names: Iterable[str], shares: int, turn: int) -> list[str]:
    """Return every `shares`-th name, so that each share has a similar part of each directory."""
    return sorted(names)[turn % shares :: shares]


def select_files(candidates: Collection[str], changed: Collection[str], turn: int) -> list[str]:
    """Return the files of `ALWAYS`, the turn's share of the others, and those that are closest to the change."""
    selected = {file for file in candidates if file.startswith(ALWAYS)}
    selected.update(select_share(set(candidates) - selected, FILE_SHARES, turn))
    changed_words = [_split_words(path) for path in changed if path.endswith(".py")]

    def rate(file: str) -> tuple[bool, int]:
        """Return whether the file itself changed, and how many changed modules have a word of its name in their path."""
        subject = _split_words(PurePath(file).name)
        return file in changed, sum(bool(subject & words) for words in changed_words)

    related = [file for file in sorted(set(candidates) - selected) if any(rate(file))]
    return sorted(selected.union(sorted(related, key=rate, reverse=True)[:RELATED_FILES_MAX]))


def _split_words(path: str) -> set[str]:
    """Return the distinctive words of a path, in the singular."""
    return {word.removesuffix("s") for word in re.findall("[a-z]+", path)} - {"swarm", "test", "py", "and"}


def select_extra_step(changed: Collection[str], turn: int) -> str:
    """Return one of the `EXTRA_STEPS` whose paths changed, or ""."""
    due = [step for step, paths in EXTRA_STEPS.items() if any(path.startswith(paths) for path in changed)]
    return due[turn % len(due)] if due else ""


def list_candidates(root: Path) -> list[str]:
    """Return the files with tests that `make test` leaves out on a bare machine, without importing them."""
    files = (str(path.relative_to(root)) for path in root.glob("tests/**/test_*.py"))
    return [
        file
        for file in sorted(files)
        if not file.startswith(IN_OTHER_STEPS)
        and (file.startswith(SLOW) or file in COSTLY or MARKERS.search((root / file).read_text()))
    ]


def list_changed_paths(root: Path, base: str) -> list[str]:
    """Return the paths that changed since the commit `base`, or recently if it is empty. Without a history, return none."""
    if not (root / ".git").exists():
        return []
    commits = f"{base}..HEAD" if base else f"--max-count={RECENT_COMMITS}"
    command = ["git", "log", "--format=", "--name-only", "--no-renames", commits, "--"]
    return sorted(set(subprocess.check_output(command, cwd=root, text=True).splitlines()) - {""})


def main() -> None:
    turn, base = int(os.environ.get("SWARM_CI_TURN", "0")), os.environ.get("SWARM_CI_BASE", "")
    match sys.argv[1:]:
        case ["files"]:
            print(*select_files(list_candidates(ROOT), list_changed_paths(ROOT, base), turn), sep="\n")
        case ["extra"]:
            print(select_extra_step(list_changed_paths(ROOT, base), turn))
        case ["plants", shares]:
            from tests.sim.plants.plants import PLANTS  # imports the whole program

            print(*select_share(PLANTS, int(shares), turn), sep=",")
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
