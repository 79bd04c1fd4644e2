"""The packages that a server's owner has added to the program survive an upgrade, also one to another Python."""

import os
import subprocess
import venv
from pathlib import Path

import pytest

from swarm.commands.servers import staging_steps
from swarm.commands.servers.wheel import pack_wheel

OLD_MODULE = "fast.cpython-39-x86_64-linux-gnu.so"


def describe(name: str, version: str) -> bytes:
    return f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n".encode()


def install(site: Path, name: str, version: str, module: str) -> None:
    info = f"{name.replace('-', '_')}-{version}.dist-info"
    (site / info).mkdir(parents=True)
    (site / info / "METADATA").write_bytes(describe(name, version))
    (site / info / "RECORD").write_text(f"{module},,\n{info}/METADATA,,\n{info}/RECORD,,\n")
    (site / module).write_text(f"print({version!r})")


def run_python(root: Path, *arguments: str) -> str:
    """Run the new tree's Python, whose pip sees only the wheels in `root`."""
    variables = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(root)}
    done = subprocess.run([root / "new/bin/python3", "-IB", *arguments], env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def carry(root: Path) -> str:
    return run_python(root, "-c", staging_steps._CARRY_ADDITIONS, str(root / "old"))


@pytest.mark.slow
def test_compiled_package_is_installed_for_the_new_python(tmp_path):
    venv.create(tmp_path / "new", symlinks=True, with_pip=True)
    install(tmp_path / "old/lib/python3.9/site-packages", "fast", "1", OLD_MODULE)

    for version in "12":
        info = f"fast-{version}.dist-info"
        files = {"fast.py": f"print({version})".encode(), f"{info}/METADATA": describe("fast", version)}
        files[f"{info}/entry_points.txt"] = b"[console_scripts]\nfast = fast:__name__.isspace\n"
        (tmp_path / f"fast-{version}-py3-none-any.whl").write_bytes(pack_wheel(files, info))
    assert carry(tmp_path) == ""
    script = f"set -eu; tree=$0/new home=$0/final{staging_steps._RELOCATE_SCRIPTS}"
    script += "relocate_scripts; mv $tree $home; $home/bin/fast"
    assert subprocess.check_output(["sh", "-c", script, tmp_path], text=True) == "1\n"


@pytest.mark.slow
def test_compiled_package_without_a_new_wheel_stays_visible(tmp_path):
    venv.create(tmp_path / "new", symlinks=True, with_pip=True)
    install(tmp_path / "old/lib/python3.9/site-packages", "fast", "1", OLD_MODULE)
    printed = carry(tmp_path)
    assert "pip cannot get fast==1" in printed and "No matching distribution" in printed
    assert run_python(tmp_path, "-m", "pip", "freeze") == "fast==1\n"


@pytest.mark.parametrize(("current", "other"), [("3.11", "3.15"), ("3.15", "3.11")])
def test_copy_beside_the_program_wins(tmp_path, current, other):
    venv.create(tmp_path / "new", symlinks=True)
    install(tmp_path / f"old/lib/python{current}/site-packages", "trio-swarm", "1", "program.py")
    install(tmp_path / f"old/lib/python{current}/site-packages", "extra", "2", "extra.py")
    install(tmp_path / f"old/lib/python{other}/site-packages", "extra", "1", "extra.py")
    carry(tmp_path)
    assert run_python(tmp_path, "-c", "import extra") == "2\n"


def test_leftover_metadata_is_ignored(tmp_path):
    venv.create(tmp_path / "new", symlinks=True)
    site = tmp_path / "old/lib/python3.11/site-packages"
    install(site, "extra", "1", "extra.py")
    for name in ("empty", "nameless"):
        (site / f"{name}-1.dist-info").mkdir()
    (site / "nameless-1.dist-info/METADATA").write_text("Metadata-Version: 2.1\n")
    carry(tmp_path)
    assert run_python(tmp_path, "-c", "import extra") == "1\n"
