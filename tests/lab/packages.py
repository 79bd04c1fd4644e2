"""Provides the source code and the Debian package of this checkout, or of an earlier commit."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.lab.cache import build_once
from tests.lab.host import ROOT, run_long
from tests.lab.trees import download_wheels, list_requirements

BUILD_NEEDS = ("micromamba", "strip")
"""What a test that builds a package passes to the `needs` marker."""
_PACKAGE_SOURCES = ("swarm", "packaging", "pyproject.toml", "constraints.txt", ".python-version")


def find_source(commit: str = "") -> Path:
    """Return the directory with the files of a commit, or this checkout."""

    def extract(directory: Path) -> None:
        line = 'git -C "$0" archive "$1" | tar -x -C "$2"'
        run_long("bash", "-o", "pipefail", "-c", line, str(ROOT), commit, str(directory))

    return build_once(f"source-{commit}", extract) if commit else ROOT


def build_package(commit: str = "") -> Path:
    """Return the Debian package of a commit, or of this checkout."""
    source = find_source(commit)

    def build(directory: Path) -> None:
        run_long("env", f"PYTHON={sys.executable}", f"{source}/packaging/build", "--quick", str(directory))

    entry = build_once(f"package-{commit or 'checkout'}", build, *(source / name for name in _PACKAGE_SOURCES))
    return next(entry.glob("*.deb"))


def build_wheelhouse(python: str) -> Path:
    """Return a directory with this checkout's pinned dependencies for a version of Python."""
    constraints, requirements = ROOT / "constraints.txt", list_requirements()

    def download(directory: Path) -> None:
        download_wheels(directory, f"--constraint={constraints}", *requirements, python=python)

    return build_once(f"wheels-{python}", download, constraints, requirements)


def build_distribution() -> Path:
    """Return the directory with the wheel, the archive and the compressed Debian package, as `make package` builds them."""
    sources = [ROOT / name for name in (*_PACKAGE_SOURCES, "README.md", "LICENSE")]

    def build(directory: Path) -> None:
        run_long("cp", "--recursive", *map(str, sources), str(directory))  # The checkout's `dist` stays as it is.
        run_long("env", f"PYTHON={sys.executable}", f"{directory}/packaging/build")

    return build_once("distribution", build, *sources) / "dist"
