"""Deploys a project with relative mounts from real directories, with the real command line on a simulated cluster."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.commands.compose.stack import Stack
from swarm.commands.stacks import paths
from swarm.model.shipped_files import ARCHIVE_MAGIC, UnpackBudget, unpack_archives
from swarm.model.states import FileKind
from swarm.ports.entropy import SeededEntropy
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from tests.sim.command_line import CommandLine
from tests.sim.scenario_helpers import assert_no_violations

FILE = """
services:
  db: {image: db, volumes: ["./postgres:/data"]}
  web: {image: web, volumes: ["./nginx.conf:/etc/nginx.conf:ro", "./conf:/etc/conf"]}
"""


class Operator:
    def __init__(self, world: World, shell: CommandLine, project: Path) -> None:
        self.world, self.shell, self.project = world, shell, project

    def run(self, line: str, code: int = 0, stdin: str = "") -> str:
        """Return the command's output, with single spaces between the columns of tables."""
        result, text = self.shell.run(line.split(), stdin)
        assert result == code, text
        self.shell.call(trio.sleep, 10)
        return re.sub(r"(?<=\S)  +", " ", text).strip()

    def deploy(self, text: str = FILE, flags: str = "", code: int = 0) -> str:
        (self.project / "compose.yaml").write_text(text)
        return self.run(f"stack deploy photos -f {self.project}/compose.yaml --resolve-image=never {flags}", code)

    def write(self, path: str, text: str) -> None:
        (self.project / path).parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        (self.project / path).write_text(text)
        (self.project / path).chmod(0o644)


def operate(tmp_path: Path, story: Callable[[Operator], None]) -> None:
    async def scenario(world: World) -> None:
        shell, hooks = CommandLine(world), EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        world.on_machine = SimVolumes(world, hooks, SeededEntropy(world.seed)).attach_disk
        await world.boot(managers=1, workers=1)
        operator = Operator(world, shell, tmp_path / "anna")
        for node in world.nodes.values():
            node.machine.tasks.missing_paths = {
                f"{tmp_path}/{checkout}/{name}"
                for checkout in ("anna", "ci")
                for name in ("postgres", "nginx.conf", "conf")
            }
        operator.write("nginx.conf", "worker_processes 1;")
        operator.write("conf/a.conf", "a")
        await shell.host(partial(story, operator))

    assert_no_violations("1", scenario)


def test_plan_shows_the_choices_and_another_checkout_changes_nothing(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        for flags in ("--plan", ""):
            assert it.deploy(flags=flags).splitlines()[1:4] == [
                "create volume photos_postgres for ./postgres",
                "create config photos_nginx.conf from ./nginx.conf",
                "create files photos_conf from ./conf (1 file, 1 B, read-only)",
            ]
        it.project = shutil.copytree(it.project, tmp_path / "ci")
        assert it.deploy() == "nothing to change"
        printed = it.run(f"stack config -f {it.project}/compose.yaml")
        assert it.run("stack deploy photos -f - --resolve-image=never", stdin=printed) == "nothing to change"
        note, _, exported = it.run("stack export photos").partition("\n")
        assert "./conf, ./nginx.conf" in note and it.deploy(exported) == "nothing to change"

    operate(tmp_path, story)


def test_override_file_is_not_reported_again_once_its_paths_are_deployed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def story(it: Operator) -> None:
        it.write("compose.yaml", "services: {db: {image: db}, web: {image: web}}")
        it.write("compose.override.yaml", FILE)
        monkeypatch.chdir(it.project)
        outputs = [it.run("stack deploy photos --resolve-image=never") for _ in range(2)]
        assert ["meant for development" in text for text in outputs] == [True, False]

    operate(tmp_path, story)


def test_files_roll_back_and_do_not_vanish(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.deploy()
        it.write("conf/a.conf", "b")
        assert "update files photos_conf from ./conf" in it.deploy()
        it.run("stack rollback photos")
        it.write("conf/a.conf", "a")
        assert "service" not in it.deploy(flags="--plan")
        shutil.rmtree(it.project / "conf")
        assert "./conf is deployed with files, but does not exist here" in it.deploy(code=1)

    operate(tmp_path, story)


def test_volume_outlives_the_stack_and_leaving_it_is_a_loss(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.deploy()
        it.run("stack rm photos")
        it.write("postgres/leftover", "x")
        for node in it.world.nodes.values():
            node.machine.tasks.missing_paths = set()
        assert "./postgres is the existing volume photos_postgres" in it.deploy()
        as_files, warning = (
            FILE + "x-paths: {./postgres: files}",
            "service photos_db would start without the data at /data",
        )
        assert "./postgres has its data in volume photos_postgres" in it.deploy(as_files, code=1)
        assert warning in it.deploy(as_files, "--plan --yes")

    operate(tmp_path, story)


def test_script_does_not_replace_a_path_that_a_down_node_may_have(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.shell.call(it.world.crash, "w1")
        it.shell.call(trio.sleep, 60)
        assert "w1 did not respond and may have" in it.deploy(flags="--plan")
        assert "w1 did not respond and may have" in it.deploy(code=2)
        assert "photos" not in it.run("svc ls")
        it.deploy(FILE + "x-paths: {./postgres: volume}", "--plan")
        it.deploy(flags="--yes")
        assert it.deploy() == "nothing to change"
        it.shell.call(start_node, it.world, "w1")

    async def start_node(world: World, name: str) -> None:
        world.start(name)

    operate(tmp_path, story)


def test_first_plan_tells_how_to_make_a_shipped_directory_writable(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        assert "x-paths" not in it.deploy(FILE.replace("/etc/conf", "/etc/conf:ro"), "--plan")
        text = it.deploy()
        assert "`x-paths: {./conf: volume}`" in text and "| swarm volume import photos_conf`" in text
        it.write("conf/a.conf", "b")
        assert "x-paths" not in it.deploy()

    operate(tmp_path, story)


def test_declared_secret_in_a_shipped_directory_is_in_no_config(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.write("conf/password", "sample-password")
        it.deploy(FILE + "  app: {image: app, secrets: [pw]}\nsecrets: {pw: {file: ./conf/password}}")
        assert "photos_conf" in it.run("secret ls")

    operate(tmp_path, story)


PRIVATE_FILE = (
    'services: {web: {image: web, volumes: ["./nginx.conf:/nginx.conf:ro", "./conf:/conf:ro"]}, db: {image: db}}'
)


def list_public_contents(it: Operator) -> set[bytes]:
    """Return the content of each file in any stored config, which a viewer can read."""
    contents = set()
    for file in it.world.checkers.store.files.all():
        if file.kind is FileKind.CONFIG and file.data.startswith(ARCHIVE_MAGIC):
            contents |= {entry.data for entry in unpack_archives([file.data], UnpackBudget()) if entry.data}
        elif file.kind is FileKind.CONFIG:
            contents.add(file.data)
    return contents


def deploy_private_files(it: Operator) -> None:
    """Deploy a private file, a private file in a directory, and a private directory. Then lose the modes, as Git does."""
    for path in ("nginx.conf", "conf/db.ini", "conf/keys/one"):
        it.write(path, "password")
    modes = {"nginx.conf": 0o600, "conf/db.ini": 0o600, "conf/keys": 0o700}
    for path, mode in modes.items():
        (it.project / path).chmod(mode)
    it.deploy(PRIVATE_FILE)
    for path, mode in modes.items():
        (it.project / path).chmod(0o755 if mode == 0o700 else 0o644)


def leave_out_private_file(it: Operator) -> None:
    (it.project / "conf/db.ini").unlink()
    it.deploy(PRIVATE_FILE)
    it.write("conf/db.ini", "new password")


def mount_differently(it: Operator) -> None:
    it.deploy(PRIVATE_FILE.replace("./conf:/conf", './conf/keys/one:/one:ro", "./conf/db.ini:/db.ini'))


def roll_back(it: Operator) -> None:
    it.run("stack rollback photos")


INTERLUDES: dict[str, Callable[[Operator], object]] = {
    "nothing": lambda it: None,
    "removal": lambda it: it.run("stack rm photos"),
    "rollback to a public release": roll_back,
    "partial deploys": lambda it: [it.deploy(PRIVATE_FILE, name) for name in ("db", "web")],
    "absence": leave_out_private_file,
    "other mounts": mount_differently,
}


@pytest.mark.parametrize("interlude", INTERLUDES)
def test_private_file_stays_private(tmp_path: Path, interlude: str) -> None:
    def story(it: Operator) -> None:
        for node in it.world.nodes.values():
            node.machine.tasks.missing_paths |= {f"{it.project}/conf/{name}" for name in ("db.ini", "keys/one")}
        it.deploy(PRIVATE_FILE)
        deploy_private_files(it)
        INTERLUDES[interlude](it)
        it.write("conf/keys/two", "another password")
        it.write("conf/b.conf", "b")
        it.deploy(PRIVATE_FILE)
        assert list_public_contents(it) - {b"worker_processes 1;"} == {b"a", b"b"}
        assert it.deploy(PRIVATE_FILE) == "nothing to change"

    operate(tmp_path, story)


def act_as_older_client(patch: pytest.MonkeyPatch) -> None:
    to_declaration = Stack.to_declaration
    patch.setattr(Stack, "to_declaration", lambda stack: evolve(to_declaration(stack), paths=None, private_paths=()))
    patch.setattr(paths, "_hide_private_files", lambda *arguments: arguments[-1])


@pytest.mark.parametrize("is_removed", [False, True])
def test_file_that_an_older_version_shipped_as_a_secret_stays_private(tmp_path: Path, is_removed: bool) -> None:
    def story(it: Operator) -> None:
        with pytest.MonkeyPatch.context() as patch:
            act_as_older_client(patch)
            deploy_private_files(it)
        if is_removed:
            it.run("stack rm photos")
        it.deploy(PRIVATE_FILE)
        assert list_public_contents(it) == (set() if is_removed else {b"a"})

    operate(tmp_path, story)


def test_after_an_older_version_rolled_back_only_unchanged_files_stay_public(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        with pytest.MonkeyPatch.context() as patch:
            act_as_older_client(patch)
            it.deploy(PRIVATE_FILE)
            deploy_private_files(it)
            roll_back(it)
        it.deploy(PRIVATE_FILE)
        assert list_public_contents(it) == {b"a", b"worker_processes 1;"}

    operate(tmp_path, story)


def test_older_client_cannot_publish_a_private_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def story(it: Operator) -> None:
        deploy_private_files(it)
        act_as_older_client(monkeypatch)
        assert "./nginx.conf was private" in it.deploy(PRIVATE_FILE, code=1)
        assert list_public_contents(it) == {b"a"}

    operate(tmp_path, story)
