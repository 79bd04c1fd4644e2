"""Tests pip installs from a Git URL and from the wheel, by running the CLI and a cluster outside the checkout.

Dependencies come from whichever index pip is configured to use.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(900),  # some 20 MB may have to be downloaded
    pytest.mark.needs("git"),
]
ROOT = Path(__file__).parents[2]
CLUSTER = """
import swarm
from swarm.testing.daemons import local_cluster

with local_cluster() as cluster:
    cluster.start("m")
    cluster.start("w")
    cluster.run("svc", "create", "--name", "s", "--mode", "global", "--timeout", "120s", "--", "sleep", "600", node="m")
    print(*sorted(task["node_name"] for task in cluster.json("svc", "ps", "s", "--running", node="m")))
print(swarm.__file__)
"""


def run(*command: str | Path, cwd: Path) -> str:
    """Run a program isolated from the checkout and from the tests' virtual environment, and return its output."""
    env = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "VIRTUAL_ENV")}
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}{done.stdout}"
    return done.stdout


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a Git repository that contains the current sources."""
    path = tmp_path_factory.mktemp("repository")
    shutil.copytree(ROOT / "swarm", path / "swarm", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, path)
    run("git", "init", "--quiet", cwd=path)
    run("git", "add", ".", cwd=path)
    run("git", "-c", "user.name=t", "-c", "user.email=t@localhost", "commit", "--quiet", "--message", "all", cwd=path)
    return path


def test_cluster_runs_from_pip_install(repository: Path, tmp_path: Path) -> None:
    run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=tmp_path)
    python = tmp_path / "venv/bin/python"
    pip = (sys.executable, "-m", "pip", "--python", python)

    url = f"git+file://{repository}"
    # Most of what is installed is never imported, so it need not be compiled.
    run(*pip, "install", "--no-compile", "--constraint", ROOT / "constraints.txt", url, cwd=tmp_path)
    nodes, place = run(python, "-c", CLUSTER, cwd=tmp_path).splitlines()
    assert nodes == "m w"
    assert Path(place).is_relative_to(tmp_path)

    run(*pip, "wheel", "--no-deps", "--wheel-dir", "dist", url, cwd=tmp_path)
    (wheel,) = (tmp_path / "dist").glob("*.whl")
    run(*pip, "uninstall", "--yes", "trio-swarm", cwd=tmp_path)
    run(*pip, "install", "--no-compile", "--no-deps", wheel, cwd=tmp_path)
    assert run(tmp_path / "venv/bin/swarm", "--version", cwd=tmp_path).startswith("swarm ")
    page = "from swarm.commands.ui.site import load_page_files; print(*load_page_files())"
    assert {"/", "/main.js", "/style.css"} <= set(run(python, "-c", page, cwd=tmp_path).split())
