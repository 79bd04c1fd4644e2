"""Creates Debian machines of several releases, tests which features work on each, and removes them: `make machines`.

    python -m tests.lab.distributions up trixie ufw=bookworm      # start or add the named machines, building their trees as
    needed python -m tests.lab.distributions run trixie swarm svc ls
    python -m tests.lab.distributions check                       # print the compatibility table
    python -m tests.lab.distributions down
    python -m tests.lab.distributions nft bullseye                # quick: run the published-port tests with that release's `nft`

Requires root and debootstrap. `up` also requires the Debian package that `make package` builds. SWARM_LAB names the
directory that holds all files.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.lab.distributions.table import print_table
from tests.lab.machines import ROOT, Lab

MACHINES = (
    "bullseye",
    "bookworm",
    "trixie",
    "sid",
    "ufw=bookworm",
    "firewalld=trixie",
    "legacy=bookworm",
    "nftables=trixie",
)
"""The machines that `make machines` tests. `firewalls.py` defines the special configuration of the last ones."""
NFT_TESTS = ("tests/ports/test_rule_texts.py", "tests/dataplane/test_ports.py")


def start_machines(lab: Lab, words: tuple[str, ...]) -> None:
    wanted = {name: suite or name for name, _, suite in (word.partition("=") for word in words)}
    for suite in sorted(set(wanted.values())):
        lab.make(suite)
    lab.up(wanted)


def run_nft_tests(lab: Lab, suite: str) -> int:
    """Run `NFT_TESTS` with the `nft` of the given Debian release instead of the host's."""
    path = f"{lab.with_nft(suite)}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "SWARM_LAB": str(lab.folder)}
    return subprocess.run([sys.executable, "-m", "pytest", *NFT_TESTS], cwd=ROOT, env=environment).returncode


def main(lab: Lab, command: str = "", *words: str) -> int:
    match command:
        case "up":
            start_machines(lab, words)
        case "run":
            node = next(node for node in lab.nodes if node.name == words[0])
            return subprocess.run(node.inside(*words[1:])).returncode
        case "check":
            return not print_table(lab)
        case "down":
            lab.down()
        case "nft":
            return run_nft_tests(lab, *words)
        case "":
            try:
                start_machines(lab, MACHINES)
                return not print_table(lab)
            finally:
                lab.down()
        case _:
            print(__doc__)
            return 2
    return 0


if __name__ == "__main__":
    sys.exit(main(Lab(Path(os.environ.get("SWARM_LAB", ".lab")).absolute()), *sys.argv[1:]))
