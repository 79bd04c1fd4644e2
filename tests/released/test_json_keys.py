"""Pin the keys that each command prints with `--format json`. Keys may be added, but never removed or retyped.

Every command runs in this process against `SampleDaemon`, once for each member of a union, and the shapes of its output are
merged. In `json_keys.txt`, `*` stands for any key of a map, and `type=process` for a value of `type` that names a variant.
"""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from typer.main import get_command

from swarm.cli import app
from swarm.commands.cluster import rebalance
from swarm.commands.common import ssh_login
from swarm.commands.compose.stack import Stack
from swarm.commands.diagnostics import drill
from swarm.commands.docker import import_services
from swarm.commands.images import images
from swarm.commands.local import log, recover, replay
from swarm.commands.servers import reboot, upgrade
from swarm.commands.stacks import stack
from swarm.commands.takeover import command as takeover
from swarm.commands.takeover.data import DataPlan
from swarm.commands.volumes import archives
from swarm.executors.docker import image_pulls
from swarm.executors.docker.connection.engine import Engine
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.backups.recovery import RecoveryItem, RecoveryState
from swarm.model.compose_projects import ComposeProject
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, ImagePlatforms, Replicated, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.store.store import Store
from swarm.model.usage import UsageSeries
from swarm.plan.drills import DrillReport
from swarm.plan.images.registry_credentials import REGISTRY_HOST_LABEL as REGISTRY_LABEL
from swarm.plan.replay import DecisionComparison
from swarm.ports.storage import user_logins
from swarm.wire import client
from swarm.wire.messages.control import GetService
from swarm.wire.messages.doctor import ExaminationProgress
from swarm.wire.messages.rebalance import StartTaskMove
from swarm.wire.messages.secrets import FileView
from swarm.wire.messages.stacks import DeployResult
from tests.commands.servers.fake_nodes import install_world
from tests.plan.servers.networks import Machine
from tests.released.record import list_commands_and_flags
from tests.released.sample_daemon import NAME, SampleDaemon
from tests.released.schema import ROOTS, Record, Schema, check_pinned, find_breaking_changes

JSON_KEYS = Path(__file__).parents[1] / "testdata" / "json_keys.txt"

COMMAND_LINES = """
alert add x
alert ls
alert rm x
alert status
alert test
audit
backup-target add x /backups
backup-target backup x
backup-target check x
backup-target forget x --damaged --yes
backup-target inspect x
backup-target ls
backup-target prune x
backup-target rm x
backup-target scan x
backup-target update x --read-only
ca rotate --detach
ca show
cert ls
cert renew x --detach
cert rm x
cert set x --cert /dev/null --key /dev/null
cluster inspect
cluster update --task-history-limit 1
cluster upgrade --undo
config create x file
config inspect x
config ls
config rm x
config update x file --detach
context ls
context show --socket context:x
doctor
drill worker --yes
events
image ls
image prune
image push x --detach
image receive --detach
image rm x
import compose x --plan
import docker --host unix:///absent
log
network create x
network inspect x
network ls
route logs
route ls
route maintenance on x
network rm x
node activate x
node demote x
node drain x --detach
node drain x --plan
node fence x --yes
node inspect x
node ls
node pause x
node promote x
node ps x
node reboot --all
node rm x
node rotate-key x
node update x --label-add a=b
rebalance
rebalance --plan
recover /backups --state-dir x
registry login registry.example --username x --refresh-command true
registry logout registry.example
registry ls
replay
secret create x file
secret inspect x
secret ls
secret rm x
secret update x file --detach
stack config -f compose.yaml
stack deploy new -f compose.yaml --resolve-image never --plan
stack down x
stack export x
stack history x
stack logs x
stack ls
stack ps x
stack rm x
stack rollback x --plan
stack services x
stack up new -f compose.yaml --resolve-image never --plan
stats
stats --since 1h
status
svc create --name x --detach -- true
svc create --name x --plan -- true
svc history x
svc inspect x
svc logs x
svc ls
svc ps x
svc rm x --detach
svc restart x --detach
svc rollback x --detach
svc run x --detach
svc runs x
svc scale x=2 --detach
svc update x --label-add a=b --detach
svc update x --label-add a=b --plan
svc why x
task inspect x
task ls
token ls
token manager
token manager --uses 1
token rm x
token worker
token worker --uses 1
unlock-key
user add x --role admin
user invite x
user revoke x x
user token x
user ls
user rm x
user update x --role admin
volume backup x
volume backup x --detach
volume backups x
volume create x --driver x
volume create x --home x
volume import x file --detach
volume inspect x
volume ls
volume ls --anonymous
volume move x x --detach
volume promote x x --empty --yes --detach
volume prune 0123456789ab --yes
volume prune x --yes --detach
volume restore x --cancel
volume restore x --yes
volume verify x
volume verify x --cancel
volume rm x
volume update x --availability drain
volume update x --copies 1
what-if add 1
what-if deploy new -f compose.yaml
what-if drain x
what-if lose x
setup a b --plan
setup a b
node add c
""".strip().splitlines()
"""At least one line for each command with `--format`, and one more for each flag that selects a different document."""

_IN_STACK = {(ServiceSpec, "labels"): {STACK_LABEL: NAME}}
_PLAIN_SERVICE = SimpleNamespace(service=Service(NAME, ServiceSpec(NAME, TaskSpec(ContainerSpec(NAME)))))
VALUES: dict[str, dict[Any, Any]] = {
    "backup-target": {(BackupOperation, "phase"): OperationPhase.DONE},
    "doctor": {(ExaminationProgress, "is_done"): True},
    "drill": {(DrillReport, "is_over"): True},
    "rebalance": {StartTaskMove: [..., None]},
    "registry ls": {(FileView, "labels"): {REGISTRY_LABEL: NAME}},
    "stack": {**_IN_STACK, (DeployResult, "problems"): ()},
    # The Compose specification defines this document, and tests/commands/compose checks it key by key.
    "stack export": {
        (Service, "spec"): ServiceSpec("x_x", TaskSpec(ContainerSpec("x")), labels={STACK_LABEL: NAME}),
    },
    "stats": {(UsageSeries, "packed_cpus"): bytes(4), (UsageSeries, "packed_memory"): bytes(4)},
    "svc runs": {(ServiceSpec, "mode"): ReplicatedJob()},
    "recover": {(RecoveryItem, "state"): RecoveryState.RESTORED},
    "svc restart": {GetService: [_PLAIN_SERVICE] * 2},
    "svc scale": {(ServiceSpec, "mode"): Replicated()},
    "svc update": {GetService: [_PLAIN_SERVICE]},
    "volume backup": {(BackupOperation, "phase"): OperationPhase.DONE},
    "volume restore": {(BackupOperation, "phase"): OperationPhase.DONE, (BackupOperation, "is_confirmed"): True},
    "volume verify": {(BackupOperation, "phase"): OperationPhase.DONE},
    "what-if deploy": {(DeployResult, "problems"): ()},
}
"""Values that a command needs in order to print its result, keyed by the start of its command line."""


@pytest.fixture
def local_samples(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Stub out everything that commands read from sources other than the daemon (files, the engine, the network), and
    their waits.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "absent.sock"))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/absent-engine.sock")
    monkeypatch.setattr("sys.stdin", io.StringIO())
    (tmp_path / "file").write_text("content")
    (tmp_path / "compose.yaml").write_text("services: {x: {image: x}}")
    install_world(monkeypatch, *(Machine(name, f"10.0.0.{number}") for number, name in enumerate("abc", 1)))
    sample = SampleDaemon(0, {}).make_sample
    port = drill.MonitoredPort(NAME, NAME, 1)
    replacements: list[tuple[object, str, Callable[..., object]]] = [
        (ssh_login, "refresh_managers_once", lambda *_: None),
        (user_logins, "list_contexts", lambda: [NAME]),
        (user_logins, "load_login", lambda name: user_logins.UserLogin(name, NAME, NAME, (NAME,), 0.0, None, (NAME,))),
        (log, "read_log", lambda _: (Store(), [SimpleNamespace(index=1)])),
        (log, "_describe_entries", lambda *_: [sample(log.LoggedEntry)]),
        (replay, "_replay_entries", lambda *_: [sample(DecisionComparison)]),
        (Engine, "ask", lambda *_, **__: [{"stream": images.LOADED_IMAGE_PREFIX + NAME}]),
        (image_pulls, "inspect_registry_image", lambda *_: ImagePlatforms(NAME)),
        (images, "offer_image", lambda *_, **__: SimpleNamespace(digest=NAME)),
        (import_services.SourceSwarm, "__init__", lambda *_: None),
        (import_services.SourceSwarm, "read", lambda _: None),
        (import_services, "convert_services", lambda _: []),
        (import_services._Importer, "run", lambda *_: [sample(import_services.ImportResult)]),
        (takeover, "find_project", lambda *_: ComposeProject(NAME, ())),
        (takeover, "_has_stack", lambda *_: False),
        (takeover, "plan_import", lambda *_: DataPlan(Stack(NAME, (), (), ()), [NAME])),
        (takeover, "validate_deploy", lambda *_: DeployResult()),
        (archives, "_upload", lambda *_, **__: None),
        (drill, "_list_port_probes", lambda *_: [port]),
        (drill.MonitoredPort, "try_request", lambda _: True),
        (rebalance, "_wait_for_move", lambda *_: None),
        (recover, "_is_resumable", lambda *_: True),
        (reboot, "run_session", lambda _: sample(reboot.RebootPlan)),
        (upgrade, "run_session", lambda _: SimpleNamespace(report=sample(upgrade.UpgradeReport), lines=(sample(str),))),
        (stack, "wait_for_service", lambda *_, **__: None),
    ]
    for owner, name, replacement in replacements:
        monkeypatch.setattr(owner, name, replacement)


def run_variants(command: click.Command, line: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Yield the JSON documents that a command line prints, for every member of the unions in its replies."""
    options, separator, program = line.partition(" -- ")
    words = f"{options} --format json{separator}{program}".split()
    values = {key: value for start in VALUES if line.startswith(start) for key, value in VALUES[start].items()}
    variant, variant_count = 0, 1
    while variant < variant_count:
        daemon = SampleDaemon(variant, values)
        monkeypatch.setattr(client, "LocalClient", lambda _, daemon=daemon: daemon)
        stdout = io.TextIOWrapper(io.BytesIO(), write_through=True)
        exit_code = None
        with redirect_stdout(stdout):
            try:
                command.main(words, standalone_mode=False)
            except SystemExit as error:  # samples contain errors, which commands report after their output
                exit_code = error.code
        text = stdout.buffer.getvalue().decode().strip()
        assert text or not exit_code, f"swarm {line} failed without output: see its stderr, and add to VALUES"
        while text:
            document, end = json.JSONDecoder().raw_decode(text)
            yield document
            text = text[end:].lstrip()
        variant, variant_count = variant + 1, max(variant_count, daemon.variant_count)


def describe_outputs(outputs: dict[str, list[Any]]) -> Schema:
    """Return the schema of the documents that each command line printed. Objects of the same shape share a record."""
    schema: Schema = {}

    def describe(values: list[Any], key: str) -> str:
        present = [value for value in values if value is not None]
        kinds = {_SCALARS[type(value)] for value in present if type(value) in _SCALARS}
        if arrays := [value for value in present if isinstance(value, list)]:
            kinds.add(f"[{describe([item for array in arrays for item in array], key)}]")
        if objects := [value for value in present if isinstance(value, dict)]:
            kinds.add(describe_objects(objects, key))
        return " | ".join(sorted(kinds)) or "nothing"

    def describe_objects(objects: list[dict[str, Any]], key: str) -> str:
        members: dict[str, list[Any]] = {}
        for one in objects:
            for name, value in one.items():
                is_variant = name == "type" and key in ("runtime", "mode")
                pinned = f"type={value}" if is_variant else "*" if name in _MAP_KEYS else name
                members.setdefault(pinned, []).append(value)
        if list(members) == ["*"]:
            return f"{{*: {describe(members['*'], key)}}}"
        record = Record("object", {name: describe(members[name], name) for name in sorted(members)})
        label = next((label for label, known in schema.items() if known == record), None)
        if label is None:
            label, number = key, 1
            while label in schema:
                number += 1
                label = f"{key}_{number}"
            schema[label] = record
        return f"<{label}>"

    roots = {line: describe(documents, _make_label(line)) for line, documents in outputs.items()}
    return schema | {ROOTS: Record(ROOTS, roots)}


_SCALARS = {str: "string", int: "number", float: "number", bool: "boolean"}
_MAP_KEYS = (NAME, STACK_LABEL, REGISTRY_LABEL)


def _make_label(line: str) -> str:
    return "_".join(word.strip("-").replace("-", "_") for word in line.split()[:2])


@pytest.mark.usefixtures("local_samples")
def test_json_keys_are_only_added(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    command = get_command(app)
    outputs = {line: list(run_variants(command, line, monkeypatch)) for line in COMMAND_LINES}
    silent = [line.split()[:2] for line, documents in outputs.items() if not any(documents)]
    assert silent == [["registry", "login"], ["registry", "logout"]], "an empty document pins no keys"
    check_pinned(JSON_KEYS, describe_outputs(outputs), rewrite=request.config.getoption("--rewrite"))


def test_every_command_with_a_format_option_is_covered() -> None:
    commands = {
        flag.removesuffix(" --format")
        for flag in list_commands_and_flags(get_command(app))
        if flag.endswith(" --format")
    }
    # `service` is a hidden alias of `svc`.
    commands = {
        command.replace("service ", "svc ", 1) if command.startswith("service ") else command for command in commands
    }
    uncovered = {name for name in commands if not any(f"{line} ".startswith(f"{name} ") for line in COMMAND_LINES)}
    assert len(commands) > 90
    assert uncovered == set(), "add these to COMMAND_LINES, then run with --rewrite"


@pytest.mark.parametrize(
    ("document", "problems"),
    [
        ([{"name": "a", "mode": {"type": "global", "added": 1}}], []),
        ([{"mode": {"type": "global"}}], ["ls: name was removed or renamed"]),
        ([{"name": 1, "mode": {"type": "global"}}], ["ls: name changed from `string` to `number`"]),
        ([{"name": "a", "mode": {"type": "Global"}}], ["mode: type=global was removed or renamed"]),
        ({"name": "a", "mode": {"type": "global"}}, ["roots: ls changed from `[<ls>]` to `<ls>`"]),
    ],
)
def test_only_an_added_key_is_compatible(document: Any, problems: list[str]) -> None:
    pinned = describe_outputs({"ls": [[{"name": "a", "mode": {"type": "global"}}]]})
    assert find_breaking_changes(pinned, describe_outputs({"ls": [document]})) == problems
