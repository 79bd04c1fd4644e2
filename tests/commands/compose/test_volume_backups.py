"""Tests for the `x-backup` key of Compose volumes."""

from __future__ import annotations

import pytest

from swarm.commands.compose.export import build_compose_file, dump_compose_yaml
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import read_stack
from swarm.model.backups.policy import KEEP_ALL, BackupPolicy, Retention
from swarm.model.stacks import VolumeBackup
from tests.commands.compose.test_order import stack_of
from tests.commands.compose.test_volume_replicas import db

KEEP = Retention(daily=7, weekly=4, monthly=6)


@pytest.mark.parametrize(
    "settings",
    [
        "{to: offsite, schedule: H 3 * * *, keep: 7d,4w,6m}",
        "{keep: 7d, 4w, 6m, to: offsite, schedule: H 3 * * *}",
        "{to: offsite, schedule: H 3 * * *, keep: '7d,4w,6m'}",
        "{to: offsite, schedule: H 3 * * *, keep: [7d, 4w, 6m]}",
    ],
)
def test_every_spelling_of_keep_has_all_periods(settings: str) -> None:
    declaration = stack_of(db(f"{{x-backup: {settings}}}")).to_declaration()
    assert declaration.backups == (VolumeBackup("s_data", "offsite", "H 3 * * *", KEEP),)


@pytest.mark.parametrize(
    ("volume", "rules"),
    [
        ("{}", ()),
        ("{x-backup: false}", (VolumeBackup("s_data", ""),)),
        ("{x-backup: {to: a}}", (VolumeBackup("s_data", "a"),)),
        ("{x-backup: {to: a, schedule: none, keep: all}}", (VolumeBackup("s_data", "a", "", KEEP_ALL),)),
        ("{x-backup: {to: a, schedule: 0 3,15 * * mon,thu}}", (VolumeBackup("s_data", "a", "0 3,15 * * mon,thu"),)),
    ],
)
def test_settings_are_parsed(volume: str, rules: tuple[VolumeBackup, ...]) -> None:
    assert stack_of(db(volume)).backups == rules


@pytest.mark.parametrize("base", ["7d,4w,6m", "[7d, 4w, 6m]"])
@pytest.mark.parametrize("override", ["3d,2w", "[3d, 2w]"])
def test_overridden_keep_leaves_no_periods_behind(base: str, override: str) -> None:
    first = db(f"{{x-backup: {{to: a, keep: {base}}}}}")
    second = f"volumes: {{data: {{x-backup: {{keep: {override}}}}}}}"
    files = [ComposeFile("a.yaml", first, "/"), ComposeFile("b.yaml", second, "/")]
    merged = read_stack("s", files, {}, lambda path: b"", reads_dotenv=False)
    anchored = stack_of(
        f"{{x-all: &all {{to: a, keep: {base}}}, " + db(f"{{x-backup: {{<<: *all, keep: {override}}}}}")[1:]
    )
    assert merged.backups == anchored.backups == (VolumeBackup("s_data", "a", keep=Retention(daily=3, weekly=2)),)


def test_commas_are_rejoined_nowhere_else() -> None:
    stack = stack_of("{services: {web: {image: x, labels: {to: a, keep: b, c}}}}")
    assert stack.services[0].task.runtime.labels["keep"] == "b"


@pytest.mark.parametrize(
    ("volume", "words"),
    [
        ("{x-backup: {}}", "`to` must be the name of a backup target"),
        ("{x-backup: {to: '${UNSET:-}'}}", "`to` must be the name"),
        ("{x-backup: {to: 's3:https://key:canary@host'}}", "`to` must be the name"),
        ("{x-backup: offsite}", "expected a mapping such as"),
        ("{x-backup: {to: a, 4w}}", "unknown key"),
        ("{x-backup: {to: a, keep: 7d,4x}}", "not a retention rule"),
        ("{x-backup: {to: a, keep: []}}", "not a retention rule"),
        ("{x-backup: {to: a, schedule: ''}}", "the schedule is empty"),
        ("{x-backup: {to: a, schedule: 61 * * * *}}", "x-backup.schedule"),
        ("{x-backup: {to: a}, external: true}", "cannot back up data: it is external"),
        ("{x-backup: {to: a}, x-home: any}", "s_data: with `x-home: any`"),
        ("{x-backup: {to: a}, driver_opts: {type: none, o: bind, device: /d}}", "s_data: it is a bind mount"),
        ("{x-backup: {to: a}, driver_opts: {type: nfs, o: addr=nas, device: ':/d'}}", "s_data: it is a network share"),
        ("{x-backup: {to: a}, driver: ebs, x-cluster-spec: {}}", "s_data: it is a CSI volume"),
        ("{x-backup: {to: a}, name: 'd-{{.Node.ID}}'}", "no placeholders other than"),
        ("{x-backup: {to: a}, name: 'd-{{.Service.ID}}'}", "no placeholders other than"),
    ],
)
def test_invalid_settings_are_refused(volume: str, words: str) -> None:
    with pytest.raises(ComposeError, match=words) as error:
        stack_of(db(volume))
    assert "canary" not in str(error.value)


def test_global_service_and_bind_mount_are_refused() -> None:
    with pytest.raises(ComposeError, match="a separate volume on each node"):
        stack_of(db("{x-backup: {to: a}}").replace("image: x", "image: x, deploy: {mode: global}"))
    with pytest.raises(ComposeError, match="bind mounts are not backed up"):
        stack_of("{services: {db: {image: x, volumes: [{type: bind, source: /d, target: /d, x-backup: {to: a}}]}}}")


@pytest.mark.parametrize(("name", "stored"), [("s_data", "s_data"), ("s_d{{.Task.Slot}}", "s_d1")])
@pytest.mark.parametrize(
    "policy", [BackupPolicy("a"), BackupPolicy("a", "", KEEP_ALL), BackupPolicy("a", "*/5 * * * *")]
)
def test_exported_policy_is_read_back(name: str, stored: str, policy: BackupPolicy) -> None:
    services = stack_of(
        db(f"{{name: '{name}'}}").replace("image: x", "image: x, deploy: {endpoint_mode: dnsrr}")
    ).services
    text = dump_compose_yaml(build_compose_file("s", services, [], {}, {stored: policy}))
    assert stack_of(text).backups == (VolumeBackup(name, "a", policy.schedule, policy.keep),)
