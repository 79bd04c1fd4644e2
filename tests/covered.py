"""Checks each package's test coverage: reads the output of `coverage json` and fails if line or branch coverage is
below the minimum.
"""

from __future__ import annotations

import json
import sys
from typing import Final

PACKAGES: Final = ("raft", "plan", "wire", "runtime")
LEAST_PERCENT: Final = 95.0


def main() -> int:
    """Print one line per package. Return 1 if any package is below the minimum coverage."""
    files = json.load(sys.stdin)["files"]
    print("package    lines  branches")
    least = 100.0
    for package in PACKAGES:
        parts = [file["summary"] for name, file in files.items() if name.startswith(f"swarm/{package}/")]
        lines, branches = (
            100 * sum(part[f"covered_{kind}"] for part in parts) / sum(part[total] for part in parts)
            for kind, total in (("lines", "num_statements"), ("branches", "num_branches"))
        )
        print(f"{package:9}{lines:5.1f} %{branches:8.1f} %")
        least = min(least, lines, branches)
    if least < LEAST_PERCENT:
        print(f"less than {LEAST_PERCENT:g} %; `coverage report -m` names what is missing", file=sys.stderr)
    return int(least < LEAST_PERCENT)


if __name__ == "__main__":
    sys.exit(main())
