"""Loading a program, and waiting for apt. `tests/lab/ssh/test_program.py` runs the scripts."""

import io
import itertools
import os
import subprocess
import sys
import tarfile
import zipfile
from contextlib import suppress
from pathlib import Path

import pytest

import swarm
from swarm.commands.servers import packages, program_steps, staging_steps
from swarm.commands.servers.package_file import read_package
from swarm.commands.servers.program import load_program
from swarm.commands.servers.progress import Progress
from swarm.commands.servers.session import Server, Step, StepFailed
from swarm.commands.servers.wheel import format_wheel_name, pack_wheel, read_package_files
from swarm.model.features import VERSION
from swarm.model.ssh import parse_destination
from swarm.plan.servers.program import ProgramKind
from swarm.ports.ssh import Result

INFO = "trio_swarm-1.0.dist-info"
SOURCES = {
    "swarm/__init__.py": b'__version__ = "1.0"\n',
    "swarm/__main__.py": b"",
    "swarm/model/versions.py": b"A_VERSION = 6\nB_VERSION = 12\nVERSION = B_VERSION\nLATER_VERSION = 99\n",
}
ARM_EXECUTABLE = b"\x7fELF\x02\x01".ljust(18, b"\0") + (183).to_bytes(2, "little")


def build_tar(prefix: str, compression: str) -> bytes:
    files = {f"lib/python3.11/site-packages/{name}": data for name, data in SOURCES.items()}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=f"w:{compression}") as archive:
        for name, data in {"bin/python3.11": ARM_EXECUTABLE, **files}.items():
            member = tarfile.TarInfo(f"{prefix}/{name}")
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return buffer.getvalue()


def build_deb(data: bytes) -> bytes:
    members = {"debian-binary": b"2.0\n", "control.tar.xz": b"odd", "data.tar.xz": data}
    entries = (f"{name:48}{len(it):<10}`\n".encode() + it + b"\n" * (len(it) % 2) for name, it in members.items())
    return b"!<arch>\n" + b"".join(entries)


PACKAGES = {
    ProgramKind.DEBIAN_PACKAGE: build_deb(build_tar("./usr/lib/swarm", "xz")),
    ProgramKind.ARCHIVE: build_tar("swarm", "gz"),
    ProgramKind.WHEEL: pack_wheel({**SOURCES, f"{INFO}/METADATA": b""}, INFO),
}


@pytest.fixture(scope="module")
def own():
    return load_program(None)


def test_the_clients_own_program_describes_itself(own):
    assert (own.version, own.protocol, own.architecture, own.can_hold) == (swarm.__version__, VERSION, "", True)
    names = {pin.partition("==")[0] for pin in own.pins}
    assert {"trio", "outcome", "pyyaml"} <= names and not {"trio-swarm", "pytest"} & names


def test_an_installed_copy_builds_the_same_wheel_as_the_working_copy(own, tmp_path):
    with zipfile.ZipFile(io.BytesIO(own.data)) as wheel:
        wheel.extractall(tmp_path)
    assert (tmp_path / "swarm/commands/ui/page/index.html").exists()
    assert "[swarm.executors]" in next(tmp_path.glob("*.dist-info/entry_points.txt")).read_text()
    code = "import sys, swarm.commands.servers.wheel as w; print(w.__file__); open(sys.argv[1], 'wb').write(w.build_own_wheel())"
    rebuilt = tmp_path / format_wheel_name(own.version)
    printed = subprocess.check_output([sys.executable, "-c", code, rebuilt], cwd=tmp_path, text=True)
    assert Path(printed).is_relative_to(tmp_path) and rebuilt.read_bytes() == own.data


def test_leftovers_of_a_working_copy_stay_out_of_the_wheel(tmp_path):
    package = tmp_path / ".hidden/swarm"
    (package / "__pycache__").mkdir(parents=True)
    for name in ("a.py", "a.py~", "a.py.orig", ".DS_Store", "__pycache__/a.tmp"):
        (package / name).touch()
    assert list(read_package_files(package)) == ["swarm/a.py"]


@pytest.mark.parametrize("kind", ProgramKind)
def test_each_kind_of_package_is_recognized_by_its_content(kind):
    program = read_package(PACKAGES[kind])
    assert (program.kind, program.version, program.protocol, program.can_hold) == (kind, "1.0", 12, False)
    assert program.architecture == ("" if kind is ProgramKind.WHEEL else "aarch64")


@pytest.mark.parametrize("package", PACKAGES.values(), ids=PACKAGES)
def test_an_incomplete_package_is_refused(package):
    for length in range(len(package) - 1):
        with pytest.raises(ValueError):
            read_package(package[:length])


@pytest.mark.parametrize("package", PACKAGES.values(), ids=PACKAGES)
def test_a_damaged_package_raises_only_value_error(package):
    for position, mask in itertools.product(range(len(package)), (0x01, 0x80)):
        damaged = bytearray(package)
        damaged[position] ^= mask
        with suppress(ValueError):
            assert read_package(bytes(damaged)).version == "1.0"


@pytest.mark.parametrize(
    "content",
    [None, b"text", build_tar("other", "gz"), build_deb(build_tar("other", "xz")), pack_wheel(SOURCES, "x")],
    ids=["missing", "text", "archive", "deb", "wheel"],
)
def test_another_file_is_a_usage_error(content, tmp_path, capsys):
    path = tmp_path / "file.deb"
    if content:
        path.write_bytes(content)
    with pytest.raises(SystemExit) as exited:
        load_program(path)
    assert exited.value.code == 2 and str(path) in capsys.readouterr().err


def test_a_wheels_digest_follows_its_code_but_not_its_metadata():
    def compute_digest(files: dict[str, bytes]) -> str:
        return read_package(pack_wheel({**SOURCES, f"{INFO}/METADATA": b"", **files}, INFO)).digest

    assert compute_digest({f"{INFO}/INSTALLER": b"uv"}) == compute_digest({}) != compute_digest({"swarm/a.css": b""})


def test_every_script_is_valid_sh():
    steps = [
        it
        for module in (packages, program_steps, staging_steps)
        for it in vars(module).values()
        if isinstance(it, Step)
    ]
    assert len(steps) > 10
    for step in steps:
        subprocess.run(["sh", "-n"], input=step.script, text=True, check=True, env={"PATH": os.defpath})


class BusyShell:
    """A server on which another process holds apt's lock for some polls, and then wins some races for it."""

    def __init__(self, polls: float, failures: list[str]) -> None:
        self.polls, self.failures, self.runs = polls, failures, 0

    async def run(self, script, arguments, stdin, timeout_s):
        if script == packages.FIND_LOCK_HOLDER.script:
            self.polls -= 1
            return Result(0, "unattended-upgr (process 7)\n" if self.polls >= 0 else "")
        self.runs += 1
        return Result(100, "", self.failures.pop()) if self.failures else Result(0, "done")


async def run_on(shell: BusyShell) -> str:
    return await packages.run_with_dpkg(Server(parse_destination("a"), shell, Progress(["a"])), Step("installing", ""))


async def test_a_held_lock_is_waited_for_and_its_holder_shown(autojump_clock, capsys):
    failures = [
        "E: Could not get lock /var/lib/dpkg/lock",
        "dpkg frontend lock was locked by another process with pid 7",
    ]
    assert await run_on(BusyShell(5, failures)) == "done"
    assert "unattended-upgr (process 7)" in capsys.readouterr().err


async def test_the_wait_for_a_lock_ends_with_a_remedy(autojump_clock):
    shell = BusyShell(float("inf"), [])
    with pytest.raises(StepFailed) as failed:
        await run_on(shell)
    assert shell.runs == 0 and "process 7" in failed.value.text and "end it" in failed.value.remedy


async def test_another_failure_of_apt_is_not_repeated(autojump_clock):
    shell = BusyShell(0, ["E: Unable to locate package restic"])
    with pytest.raises(StepFailed):
        await run_on(shell)
    assert shell.runs == 1


class NewServerShell:
    """A server on which cloud-init runs for some polls, and then has installed this engine."""

    def __init__(self, polls: float, engine: str) -> None:
        self.polls, self.engine, self.installed = polls, engine, []

    async def run(self, script, arguments, stdin, timeout_s):
        if script == packages.READ_SOFTWARE.script:
            self.polls -= 1
            return Result(0, "apt=\n" + ("provisioning=" if self.polls >= 0 else f"engine={self.engine}"))
        if script == packages.INSTALL_PACKAGES.script:
            self.installed += arguments
        return Result(0)

    async def install_packages(self) -> None:
        await packages.install_packages(Server(parse_destination("a"), self, Progress(["a"])))


async def test_an_engine_that_cloud_init_installs_is_used(autojump_clock):
    shell = NewServerShell(5, "running")
    await shell.install_packages()
    assert "restic" in shell.installed and "docker.io" not in shell.installed


async def test_an_unsuitable_engine_that_cloud_init_installs_is_refused(autojump_clock):
    shell = NewServerShell(5, "snap")
    with pytest.raises(StepFailed, match="snap remove"):
        await shell.install_packages()
    assert not shell.installed


async def test_cloud_init_that_never_ends_is_only_a_warning(autojump_clock, capsys):
    shell = NewServerShell(float("inf"), "")
    await shell.install_packages()
    assert "docker.io" in shell.installed and "cloud-init has not finished" in capsys.readouterr().err


def test_a_new_tree_gets_the_owners_files_and_the_names_by_which_python_is_run(tmp_path):
    old, new, unit = tmp_path / "old", tmp_path / "new", tmp_path / "unit"
    site = f"lib/python3.11/site-packages/{INFO}"
    owners = {"bin/backup": "new", "bin/python-report": "", "share/a b/notes": ""}
    programs = dict.fromkeys(("bin/pip", "bin/activate.fish", "bin/python3.1", "share/man/x.1"), "")
    programs |= {
        "bin/swarm": f"#!{old}/bin/python3.11",
        f"{site}/RECORD": "../../../bin/pip,,\n../../../share/man/x.1,,",
    }
    for tree, files in ((old, owners | programs), (new, {"bin/backup": "stale", "bin/python3": "3.13"})):
        for name, text in files.items():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tree / name).write_text(text)
    unit.write_text(f"ExecStart={old}/bin/python -m swarm up")
    script = f'set -eu{program_steps.CARRY_FILES}carry_files "$@"'
    subprocess.run(["sh", "-c", script, "sh", old, new, unit], check=True, env={"PATH": os.defpath})
    found = {str(path.relative_to(new)): path.read_text() for path in new.rglob("*") if path.is_file()}
    assert found == owners | dict.fromkeys(("bin/python", "bin/python3", "bin/python3.11"), "3.13")
