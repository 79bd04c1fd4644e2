"""Executes the manual's guides and the README's HTTPS example as they are written, on lab machines.

    python -m tests.lab.journey              # the tutorial and the README: `make journey`
    python -m tests.lab.journey guides       # all other guides: `make guides`
    python -m tests.lab.journey tutorial     # or readme, a guide such as volumes, or one of `guide.LABS`
    python -m tests.lab.journey --build-only # only fill the cache

Requires root, debootstrap, iproute2, nftables, ssh-keygen and micromamba. SWARM_LAB names the directory that caches what
is built, and keeps the transcript and the logs of the last run.

The commands are typed on a workstation, which reaches three empty servers (`tests/lab/servers.py`) through real sshd, and not
on port 4242. The servers get real Docker Engines, HAProxy, restic and PostgreSQL. These parts are stand-ins: the
Internet's services (`internet.py`), the official images (`build.py`), and systemd (`tests/lab/systemd.py`). The machines
share the host's kernel, so powering one off does not lose its unflushed writes.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from functools import partial
from multiprocessing import active_children, get_context
from pathlib import Path

from tests.lab.journey import guide, readme, tutorial
from tests.lab.journey.build import Artifacts
from tests.lab.journey.page import File, Step
from tests.lab.journey.reader import JourneyError

JOURNEYS = {"tutorial": tutorial.follow, "readme": readme.follow}
JOURNEYS |= {title: partial(guide.follow, title) for title in (*guide.LABS, *guide.GUIDES)}
LABS_MAX = 2
"""How many labs run side by side. Each keeps about one processor busy."""


def list_requirements(steps: Sequence[Step]) -> list[str]:
    """Return the Python packages that the application's image installs."""
    (file,) = (step for step in steps if isinstance(step, File) and step.name == "requirements.txt")
    return file.text.splitlines()[1:]


def follow(title: str, artifacts: Artifacts) -> None:
    """Follow one page. This is the main function of a child process."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    try:
        JOURNEYS[title](artifacts)
    except (JourneyError, TimeoutError) as error:
        sys.exit(f"{title} FAILED: {error}\nThe transcript and the logs are in {artifacts.folder / title / 'logs'}")


def main(artifacts: Artifacts, titles: Sequence[str]) -> None:
    if not set(titles) <= set(JOURNEYS):
        sys.exit(__doc__)
    steps = [*tutorial.read_steps(), *readme.read_steps()]
    if os.geteuid() != 0:
        sys.exit("the journey needs root")
    if missing := [tool for tool in ("debootstrap", "ip", "nft", "ssh-keygen", "micromamba") if not shutil.which(tool)]:
        sys.exit(f"the journey needs {', '.join(missing)}")

    print(f"building the machines and the images in {artifacts.folder}", flush=True)
    began_at = time.monotonic()
    artifacts.build(list_requirements(steps))
    print(f"built in {time.monotonic() - began_at:.0f} s", flush=True)
    children = {
        title: get_context("fork").Process(target=follow, args=(title, artifacts), daemon=True) for title in titles
    }
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # a normal exit terminates the children
    for child in children.values():
        while len(active_children()) >= LABS_MAX:
            time.sleep(1)
        child.start()
    for child in children.values():
        child.join()
    if failed := [title for title, child in children.items() if child.exitcode]:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    groups = {"": ["tutorial", "readme"], "guides": list(guide.LABS), "--build-only": []}
    selected = groups.get(" ".join(sys.argv[1:]), sys.argv[1:])
    main(Artifacts(Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "journey"), selected)
