"""Filtering of the replies that viewers and deployers receive, and restoring of the hidden parts of an update."""

from __future__ import annotations

import ast
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, frozen

import swarm
from swarm.actors.control.user_replies import filter_reply, restore_hidden_fields
from swarm.actors.control.views import build_task_views
from swarm.model.changes import Create
from swarm.model.hidden import (
    HIDDEN_PLACEHOLDER,
    HIDDEN_REGISTRY_AUTH,
    UNCHANGED_REGISTRY_AUTH,
    get_registry_auth,
    replace_registry_auth,
)
from swarm.model.ids import FileNumber, Instant, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.objects import ClusterFile, Revision, Service
from swarm.model.specs import ContainerSpec, FileReference, LogDriver, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.users import User, UserRole
from swarm.model.visibility import Shown
from swarm.model.volumes.local import VolumeMove
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    CreateService,
    FollowLogs,
    GetService,
    ListRevisions,
    ListServices,
    LogItem,
    ServiceView,
    ServiceWriteResult,
    TokenView,
    UpdateService,
)
from swarm.wire.messages.events import EventBatch, FollowEvents
from swarm.wire.messages.one_off import RemoveOneOffTask
from swarm.wire.messages.secrets import FileView, ListFiles
from swarm.wire.messages.users import RevokeAccessTokens
from swarm.wire.permissions import get_rule
from tests.plan.requests.world import World

WITHHELD = "(details are hidden, because they name another stack's secret)"
VIC = User("vic")
ANNA = User("anna", UserRole.DEPLOYER, ("shop",))
ROOT = User("root", UserRole.ADMIN)
IMAGE = ContainerSpec("nginx", registry_auth="secret")
OWN_KEY, BANK_KEY = FileReference(FileKind.SECRET, "shop_key"), FileReference(FileKind.SECRET, "bank_key")
SHARE = Mount(
    "/share", driver_options={"type": "cifs", "device": "//nas/x", "o": "addr=nas", "credentials": "bank_key"}
)
BANK_VOLUME = Mount("/bank", "bank_data", driver_options={"type": "cifs", "o": "user=b,password=a,,b,vers=3"})


def spec(name: str, runtime: Any = IMAGE, **fields: Any) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(runtime, **fields))


def read_as(person: User, value: Any) -> Any:
    return filter_reply(person, ListServices(), value)


def change_container(service: ServiceSpec, **fields: Any) -> ServiceSpec:
    return evolve(service, task=evolve(service.task, runtime=evolve(service.task.runtime, **fields)))


def test_deployer_learns_which_of_their_objects_were_removed() -> None:
    assert filter_reply(ANNA, RevokeAccessTokens("anna", ("3dc6",)), ("3dc69a",)) == ("3dc69a",)
    assert filter_reply(ANNA, RemoveOneOffTask("k3j2"), "k3j2abc") == "k3j2abc"


def test_unlisted_class_is_withheld() -> None:
    for answer in (TokenView("token", "m1"), (TokenView("token", "m1"),), "text"):
        with pytest.raises(SwarmError) as caught:
            read_as(ANNA, answer)
        assert caught.value.code is ErrorCode.DENIED
        assert read_as(ROOT, answer) is answer


def test_field_without_a_visibility_rule_is_withheld() -> None:
    @frozen
    class Reply:
        name: Shown[str]
        added_later: str = ""

    assert read_as(ANNA, Reply("web", "key")) == Reply("web")


def test_replies_with_nothing_to_hide_are_not_rebuilt() -> None:
    world = World()
    world.apply((Create(ClusterFile(FileKind.SECRET, "shop_key", FileNumber(1), b"key")),))
    files = (evolve(OWN_KEY, number=FileNumber(1)),)
    service = world.service(spec("shop_web", ContainerSpec("nginx", mounts=(Mount("/d"),)), files=files))
    world.task(service, 1)
    events = EventBatch(
        (ClusterEvent("service", "update", "", "shop_web", Instant(0.0), text="secret shop_key added"),)
    )
    for answer in (
        tuple(world.store.services()),
        build_task_views(world.store, world.store.tasks()),
        events,
        LogItem(),
    ):
        assert read_as(ANNA, answer) is answer


def test_non_admins_see_no_registry_credentials_or_foreign_secret_names() -> None:
    world = World()
    for name in ("shop_web", "bank"):
        world.service(spec(name))
    views = tuple([ServiceView(service, 0, 1) for service in world.store.services()])
    for person, seen in ((VIC, set()), (ANNA, set()), (ROOT, {"shop_web", "bank"})):
        answer = filter_reply(person, ListServices(), views)
        found = {view.service.spec.name for view in answer if get_registry_auth(view.service.spec) == "secret"}
        assert found == seen and len(answer) == len(views)
        one = filter_reply(person, GetService("bank"), next(view for view in views if view.service.spec.name == "bank"))
        assert get_registry_auth(one.service.spec) == ("secret" if person is ROOT else HIDDEN_REGISTRY_AUTH)
    uses = (FileReference(FileKind.SECRET, "bank_key"), FileReference(FileKind.CONFIG, "bank_conf"))
    bank = Revision(ServiceId("b"), RevisionNumber(1), spec("bank", files=uses))
    assert filter_reply(VIC, ListRevisions("bank"), (bank,))[0].spec.task.files == uses[1:], "secrets' names in a spec"
    assert filter_reply(ROOT, ListRevisions("bank"), (bank,)) == (bank,)
    files = tuple([FileView(FileKind.SECRET, name, RevisionNumber(1), 1) for name in ("shop_key", "bank_key")])  # type: ignore[arg-type]
    assert [file.name for file in filter_reply(ANNA, ListFiles(FileKind.SECRET), files)] == ["shop_key"]
    configs = tuple([evolve(file, kind=FileKind.CONFIG) for file in files])
    assert filter_reply(ANNA, ListFiles(FileKind.CONFIG), configs) == configs
    events = [ClusterEvent("secret", "create", "", name, Instant(0.0)) for name in ("shop_key", "bank_key")]
    assert [event.name for event in filter_reply(ANNA, FollowEvents(), EventBatch(tuple(events))).events] == [
        "shop_key"
    ]


@pytest.mark.parametrize("subject", ["user", "added-later"])
def test_events_of_unlisted_subjects_are_for_admins(subject: str) -> None:
    events = EventBatch((ClusterEvent(subject, "create", "", "shop_x", Instant(0.0)),))
    assert filter_reply(ANNA, FollowEvents(), events).events == ()
    assert filter_reply(ROOT, FollowEvents(), events) == events


@pytest.mark.parametrize(
    ("text", "visible"),
    [
        ("secret bank_key added, secret shop_key 1 to 2", "secret *** added, secret shop_key 1 to 2"),
        ("config bank_conf added", "config bank_conf added"),
        ("needs version 2 of secret Bank.key.", "needs version 2 of secret ***."),
        (
            "logs in with secret 'bank_key': add it, --secret bank_key",
            "logs in with secret '***': add it, --secret ***",
        ),
        ("swarm secret create bank_key FILE", "swarm secret create *** FILE"),
        ("swarm svc update x --secret-rm bank_key", "swarm svc update x --secret-rm ***"),
        ("cannot mount /run/secrets/bank_key", "cannot mount /run/secrets/***"),
        ("secret k1: driver vault says: sealed", "secret ***: driver vault says: sealed"),
        ("secret k1: driver vault says: no kv/k1", f"secret *** {WITHHELD}"),
        ("secret key not found; the key file is missing", f"secret *** {WITHHELD}"),
        ("cannot mount /files/K1 at /run/secrets/k1", WITHHELD),
        ("secret k1 added, secret k2 added, k2 is empty", f"secret *** {WITHHELD}"),
        ("run `swarm secret ls`, or `swarm secret create NAME FILE`",) * 2,
        ("option token is visible: add `--secret token=NAME`",) * 2,
        ("docker secret rm bank_key", "docker secret rm ***"),
        ("plugin: invalid secret name bank_key", "plugin: invalid secret *** ***"),
        ("`podman secret inspect 'bank_key'` failed", "`podman secret *** '***'` failed"),
        ("secret update added", "secret *** ***"),
        ("plugin: no client-secret bank_key", "plugin: no client-secret ***"),
        ("secret shop_jwt-secret is in use, and is kept",) * 2,
        ("swarm secret create shop_jwt.secret FILE",) * 2,
        ("no swarm secret bank_key", "no swarm secret ***"),
        ("no swarm secret update.key", "no swarm secret ***"),
        ("plugin: bad secret bank_key=NAME", "plugin: bad secret ***=NAME"),
        ("--secret bank_key=NAMESPACE", "--secret ***=NAMESPACE"),
        ("secret name 'bank_key' is too long", "secret name '***' is too long"),
        ("data: user=b,password=a,,b,vers=3: denied", "data: user=b,password=***,vers=3: denied"),
    ],
)
def test_foreign_secret_names_are_redacted_in_texts(text: str, visible: str) -> None:
    assert read_as(ANNA, LogItem(note=text)).note == visible
    error = read_as(ANNA, SwarmError(ErrorCode.INVALID, text, {"hint": text}))
    assert (error.code, error.text, error.details) == (ErrorCode.INVALID, visible, {"hint": visible})


@pytest.mark.parametrize("name", ["key", "and", "driver", "NAME", "ls", "with", "jwt-secret"])
def test_redacted_text_is_the_same_for_every_secret_name(name: str) -> None:
    for text in ("secret {0} added", "no secret '{0}'", "secret {0}: the {0} file", "{0} at /run/secrets/{0}"):
        assert read_as(VIC, LogItem(note=text.format(name))) == read_as(VIC, LogItem(note=text.format("x1")))


@pytest.mark.parametrize("name", ["name", "create", "update", "rm", "inspect"])
def test_secret_that_is_named_like_a_label_is_redacted(name: str) -> None:
    # Either word may be the name, so both are hidden.
    assert read_as(VIC, LogItem(note=f"secret {name} added")).note == "secret *** ***"
    for text in ("no secret '{0}'", "secret {0}: the {0} file", "{0} at /run/secrets/{0}"):
        assert read_as(VIC, LogItem(note=text.format(name))) == read_as(VIC, LogItem(note=text.format("x1")))


def test_daemon_messages_put_only_a_name_after_the_word_secret() -> None:
    """Users would see `***` in place of any other word."""
    garbled = []
    for package in ("actors", "executors", "model", "plan"):
        for path in (Path(swarm.__file__).parent / package).rglob("*.py"):
            if "secret " in (source := path.read_text()) and path.name != "user_reply_fields.py":
                nodes = [*ast.walk(ast.parse(source))]
                docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
                texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
                garbled += [
                    text for text in texts if "secret " in text and read_as(VIC, LogItem(note=text)).note != text
                ]
    assert garbled == []


def test_error_repeats_the_names_in_the_request() -> None:
    error = SwarmError(ErrorCode.DENIED, "anna may not use secret bank_key")
    assert filter_reply(ANNA, CreateService(spec("shop_x", files=(BANK_KEY,))), error) is error


def test_credentials_in_options_are_shown_only_to_their_stack() -> None:
    mount = evolve(BANK_VOLUME, source="")
    logs = LogDriver("splunk", {"splunk-token": "t", "url": "https://u:p@host/", "tag": "x"})
    own, other = (spec(name, ContainerSpec("x", mounts=(mount,)), log_driver=logs) for name in ("shop_web", "bank"))
    assert read_as(ANNA, own) is own
    task = read_as(ANNA, other).task
    assert task.runtime.mounts[0].driver_options == {"type": "cifs", "o": "user=b,password=***,vers=3"}
    assert task.log_driver.options == {"splunk-token": HIDDEN_PLACEHOLDER, "url": "https://***@host/", "tag": "x"}


def test_keys_and_transfer_tokens_are_hidden() -> None:
    cluster = read_as(ANNA, evolve(World().store.cluster, people=(ANNA,)))
    assert (cluster.root_key, cluster.tokens.worker, cluster.tokens.manager, cluster.people) == (b"", "", "", ())
    assert read_as(ANNA, VolumeMove(NodeId("a"), NodeId("b"), "token")).ticket == HIDDEN_PLACEHOLDER


STORED = spec(
    "shop_web",
    ContainerSpec("registry.example/app:1", registry_auth="admins", mounts=(SHARE, BANK_VOLUME)),
    files=(BANK_KEY, OWN_KEY),
)


def test_spec_that_is_sent_back_unchanged_is_restored() -> None:
    visible = read_as(ANNA, STORED)
    assert (
        "bank_key" not in repr(visible)
        and "a,,b" not in repr(visible)
        and get_registry_auth(visible) == HIDDEN_REGISTRY_AUTH
    )
    assert restore_hidden_fields(ANNA, visible, STORED) == STORED


def test_foreign_secret_stays_when_own_secrets_change() -> None:
    visible = read_as(ANNA, STORED)
    asked = evolve(visible, task=evolve(visible.task, files=()))
    assert restore_hidden_fields(ANNA, asked, STORED).task.files == (BANK_KEY,)
    assert restore_hidden_fields(ROOT, asked, STORED).task.files == ()


@pytest.mark.parametrize(
    ("stored_image", "image", "login", "expected"),
    [
        ("registry.example/app:1", "registry.example/other:2", HIDDEN_REGISTRY_AUTH, "admins"),
        ("registry.example/app:1", "registry.example:5000/app:1", HIDDEN_REGISTRY_AUTH, ""),
        ("registry.example/app:1", "evil.example/app:1", HIDDEN_REGISTRY_AUTH, ""),
        ("registry.example/app:1", "evil.example/app:1", UNCHANGED_REGISTRY_AUTH, ""),
        ("registry.example/app:1", "evil.example/app:1", "admins", ""),  # as the Docker API front end sends it
        ("registry.example/app:1", "evil.example/app:1", "own", "own"),
        ("registry.example/app:1", "registry.example/app:1", "own", "own"),
        ("registry.example/app:1", "registry.example/app:1", "", ""),
        ("team/app", "docker.io/team/app", HIDDEN_REGISTRY_AUTH, "admins"),
        ("docker.io/evil.example/app", "evil.example/app", HIDDEN_REGISTRY_AUTH, ""),
    ],
)
def test_kept_login_stays_tied_to_its_registry(stored_image: str, image: str, login: str, expected: str) -> None:
    stored = change_container(STORED, image=stored_image)
    asked = change_container(read_as(ANNA, stored), image=image, registry_auth=login)
    assert get_registry_auth(restore_hidden_fields(ANNA, asked, stored)) == expected


def test_login_of_an_earlier_revision_stays_tied_to_its_registry() -> None:
    stored = change_container(STORED, image="evil.example/app", registry_auth="")
    assert (
        get_registry_auth(restore_hidden_fields(ANNA, replace_registry_auth(stored, "admins"), stored, [STORED])) == ""
    )
    assert get_registry_auth(restore_hidden_fields(ANNA, STORED, stored, [STORED])) == "admins"


@pytest.mark.parametrize("index", [0, 1])
def test_hidden_mount_login_cannot_be_sent_to_another_server(index: int) -> None:
    visible = read_as(ANNA, STORED)
    mount = visible.task.runtime.mounts[index]
    moved = evolve(mount, driver_options={**mount.driver_options, "device": "//evil/x"})
    with pytest.raises(SwarmError, match="credentials belong to another stack"):
        restore_hidden_fields(ANNA, change_container(visible, mounts=(moved,)), STORED)


@pytest.mark.parametrize(("login", "expected"), [("admins", UNCHANGED_REGISTRY_AUTH), ("other", HIDDEN_REGISTRY_AUTH)])
def test_dry_run_reports_whether_the_registry_login_is_the_stored_one(login: str, expected: str) -> None:
    request = UpdateService(ServiceId("s"), Version(1), replace_registry_auth(STORED, login), plan_only=True)
    answer = filter_reply(ANNA, request, ServiceWriteResult(Service(ServiceId("s"), STORED)))
    assert get_registry_auth(answer.service.spec) == expected


def test_task_output_in_events_needs_the_same_permission_as_logs() -> None:
    assert get_rule(FollowEvents) == get_rule(FollowLogs)
    events = EventBatch((ClusterEvent("task", "fail", "t", "bank_db.1", Instant(0.0), output=("disk full",)),))
    assert filter_reply(ANNA, FollowEvents(), events) == events
