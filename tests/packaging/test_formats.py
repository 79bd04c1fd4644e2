"""Installs each distribution format outside the checkout and runs the README's first example.

The wheel, the archive and the Debian package are built as by `make package`, unless SWARM_DIST names a directory that
has them, such as `dist` before a release. The Git URL installs the checkout's HEAD.

The archive and the Debian package are installed into a throwaway overlay of a minimal Debian, which has no Python.
Each example runs in its own network and PID namespaces, so it reaches nothing and leaves no process behind.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import swarm
from tests.lab.host import ROOT, run_long
from tests.lab.packages import BUILD_NEEDS, build_distribution, build_package
from tests.lab.ssh.release import needs_release
from tests.lab.trees import APT_INSTALL, bootstrap
from tests.readme import README, extract_commands
from tests.released.releases import HELD_RELEASE

pytestmark = pytest.mark.lab

EXAMPLE = Path(__file__).with_name("example.sh")
SUITE = "bullseye"
"""The oldest supported release of Debian."""
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
FILE_PATTERNS = {"wheel": "trio_swarm-{}-*.whl", "archive": "swarm-{}-*.tar.gz", "deb": "trio-swarm_{}_*.deb"}
PURGE = "apt-get purge --quiet --yes trio-swarm; test ! -e /usr/lib/swarm; test ! -e /var/lib/swarm"
ENTER_OVERLAY = """
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$2/root"
mount -t proc proc "$2/root/proc"
mount --rbind /dev "$2/root/dev"
chroot "$2/root" sh -ec "$3"
"""
"""A shell script that takes a Debian tree, a work directory and the command to run in the overlay."""


def read_readme_example() -> str:
    """Return the README's commands from `swarm up` on, which follow its installation with pipx."""
    commands = extract_commands(README.read_text())
    return "\n".join(commands[commands.index("pipx install .") + 1 :])


def run_isolated(script: str, *arguments: str | Path, home: Path) -> None:
    """Run a shell script in new namespaces with a clean environment. Raise `RuntimeError` if it fails."""
    variables = [f"PATH={SYSTEM_PATH}", f"HOME={home}", f"EXPECTED_VERSION={swarm.__version__}"]
    # A network namespace does not hide the socket of the host's Docker Engine.
    variables += [f"DOCKER_HOST=unix://{os.devnull}", f"README_EXAMPLE={read_readme_example()}"]
    namespaces = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
    # The shell stays PID 1, because the daemon's exited processes need a parent that reaps them.
    script = f"ip link set lo up\n{script}\nexit"
    run_long(*namespaces, "env", "-i", *variables, "sh", "-ec", script, "sh", *map(str, arguments))


def check_with_pip(requirement: str, work: Path) -> None:
    """Install `requirement` into a new virtual environment, and run the example as an ordinary user."""
    run_long(sys.executable, "-m", "venv", "--without-pip", str(work / "venv"))
    pip = ("env", "-u", "PYTHONPATH", sys.executable, "-m", "pip", "--python", str(work / "venv/bin/python"))
    run_long(*pip, "install", "--no-compile", "--constraint", str(ROOT / "constraints.txt"), requirement)
    # Unlike another account, a mapped user can still read a Python that is installed in root's home directory.
    run_isolated('PATH="$HOME/venv/bin:$PATH" unshare --map-user=1000 --map-group=1000 sh "$1"', EXAMPLE, home=work)


def check_in_debian(command: str, files: dict[str, Path], work: Path) -> None:
    """Run a shell command as root in a minimal Debian. `files` are copied to its root directory under their keys."""
    for name in ("upper", "work", "root"):
        (work / name).mkdir()
    for name, path in {**files, EXAMPLE.name: EXAMPLE}.items():
        shutil.copy(path, work / "upper" / name)
    run_isolated(ENTER_OVERLAY, bootstrap(SUITE), work, command, home=Path("/root"))


def find_built_file(format: str) -> Path:
    dist = Path(os.environ.get("SWARM_DIST") or build_distribution()).absolute()
    pattern = FILE_PATTERNS[format].format(swarm.__version__)
    return next(dist.glob(pattern), None) or pytest.fail(f"{dist / pattern} does not exist")


@pytest.fixture
def work() -> Iterator[Path]:
    """Return a directory whose path, unlike `tmp_path`, is short enough for the daemon's socket."""
    with tempfile.TemporaryDirectory(prefix="swarm-install-") as directory:
        yield Path(directory)


@pytest.mark.needs("git", "user-namespace")
@pytest.mark.soak
def test_git_url_runs_example(work: Path) -> None:
    check_with_pip(f"git+{ROOT.absolute().as_uri()}", work)


@pytest.mark.needs(*BUILD_NEEDS, "user-namespace")
@pytest.mark.soak
def test_wheel_runs_example(work: Path) -> None:
    check_with_pip(str(find_built_file("wheel")), work)


@pytest.mark.needs(*BUILD_NEEDS)
def test_archive_runs_example(work: Path) -> None:
    command = "tar -xzf /swarm.tar.gz -C /opt; ln -sf /opt/swarm/bin/swarm /usr/local/bin/swarm; sh /example.sh"
    check_in_debian(command, {"swarm.tar.gz": find_built_file("archive")}, work)


@pytest.mark.needs(*BUILD_NEEDS)
def test_deb_runs_example(work: Path) -> None:
    check_in_debian(f"{APT_INSTALL} /new.deb; sh /example.sh; {PURGE}", {"new.deb": find_built_file("deb")}, work)


@pytest.mark.soak
@needs_release
def test_deb_upgrade_keeps_tasks(work: Path) -> None:
    files = {"old.deb": build_package(HELD_RELEASE.commit), "new.deb": find_built_file("deb")}
    check_in_debian(f"{APT_INSTALL} /old.deb; sh /example.sh '{APT_INSTALL} /new.deb'; {PURGE}", files, work)


@pytest.mark.needs(*BUILD_NEEDS)
@pytest.mark.soak
@needs_release
def test_deb_with_newer_python_finds_added_packages(work: Path) -> None:
    files = {"old.deb": build_package(HELD_RELEASE.commit), "new.deb": find_built_file("deb")}
    site = "/usr/lib/swarm/lib/python3.11/site-packages"
    add = f"touch {site}/extra.py /opt/editable.py; echo /opt >{site}/editable.pth"
    load = "/usr/lib/swarm/bin/python3 -I -c 'import editable, extra'"
    check_in_debian(f"dpkg -i /old.deb; {add}; dpkg -i /new.deb; {load}; dpkg -i /old.deb; {load}", files, work)
