"""Installs each distribution format outside the checkout and runs the README's first example: `make install-check`.

    python -m tests.packaging [--dist DIRECTORY] [--upgrade-from OLD.deb] [FORMAT...]

The wheel, the archive and the Debian package come from `make package`, and the Git URL installs the checkout's HEAD.
The archive and the Debian package are installed into a throwaway overlay of a minimal Debian, which has no Python.
Each example runs in its own network and PID namespaces, so it reaches nothing and leaves no process behind.

Requires root and debootstrap. SWARM_LAB names the directory in which the Debian tree is kept.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
from pathlib import Path

import swarm
from tests.lab.machines import ROOT, debootstrap, run_long
from tests.readme import README, extract_commands

EXAMPLE = Path(__file__).with_name("example.sh")
SUITE = "bullseye"
"""The oldest supported release of Debian."""
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
FILE_PATTERNS = {"wheel": "trio_swarm-{}-*.whl", "archive": "swarm-{}-*.tar.gz", "deb": "trio-swarm_{}_*.deb"}
FORMATS = (*FILE_PATTERNS, "git")
INSTALL_DEB = "apt-get install --quiet --yes --no-install-recommends"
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
    """Run a shell script in new namespaces with a clean environment. If it fails, exit with its output."""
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
    tree = Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "minimal" / SUITE
    if not (tree / ".complete").exists():
        debootstrap(tree)
        (tree / ".complete").touch()
    for name in ("upper", "work", "root"):
        (work / name).mkdir()
    for name, path in {**files, EXAMPLE.name: EXAMPLE}.items():
        shutil.copy(path, work / "upper" / name)
    run_isolated(ENTER_OVERLAY, tree, work, command, home=Path("/root"))


def find_built_file(dist: Path, format: str) -> Path:
    pattern = FILE_PATTERNS[format].format(swarm.__version__)
    return next(dist.absolute().glob(pattern), None) or sys.exit(f"{dist / pattern} does not exist: run make package")


def check_format(format: str, dist: Path, previous: Path | None, work: Path) -> None:
    """Install one format as docs/install.md describes, and run the example."""
    if format == "git":
        check_with_pip(f"git+{ROOT.absolute().as_uri()}", work)
    elif format == "wheel":
        check_with_pip(str(find_built_file(dist, format)), work)
    elif format == "archive":
        command = "tar -xzf /swarm.tar.gz -C /opt; ln -sf /opt/swarm/bin/swarm /usr/local/bin/swarm; sh /example.sh"
        check_in_debian(command, {"swarm.tar.gz": find_built_file(dist, format)}, work)
    else:
        files = {"new.deb": find_built_file(dist, "deb")}
        command = f"{INSTALL_DEB} /new.deb; sh /example.sh"
        if previous is not None and format == "upgrade":
            files["old.deb"] = previous
            command = f"{INSTALL_DEB} /old.deb; sh /example.sh '{INSTALL_DEB} /new.deb'"
        purge = "apt-get purge --quiet --yes trio-swarm; test ! -e /usr/lib/swarm; test ! -e /var/lib/swarm"
        check_in_debian(f"{command}; {purge}", files, work)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.packaging", description=__doc__.splitlines()[0])
    parser.add_argument("formats", nargs="*", metavar="FORMAT", help=f"one of {', '.join(FORMATS)} (default: all)")
    parser.add_argument("--dist", type=Path, default=ROOT / "dist", help="the directory with the built files")
    parser.add_argument("--upgrade-from", type=Path, metavar="OLD.deb", help="also upgrade from this Debian package")
    arguments = parser.parse_args()
    if unknown := set(arguments.formats) - set(FORMATS):
        parser.error(f"unknown format: {min(unknown)}")
    for format in [*(arguments.formats or FORMATS), *(["upgrade"] if arguments.upgrade_from else [])]:
        with tempfile.TemporaryDirectory(prefix="swarm-install-") as work:
            check_format(format, arguments.dist, arguments.upgrade_from, Path(work))
        print(f"{format}: ok", flush=True)


if __name__ == "__main__":
    main()
