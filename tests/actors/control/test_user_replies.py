"""Filtering of the replies that viewers and deployers receive, and restoring of the hidden parts of an update."""

from __future__ import annotations

from typing import Any, get_type_hints

import attrs
import pytest
from attrs import evolve, frozen

from swarm.actors.control import user_replies
from swarm.actors.control.user_permissions import RULES
from swarm.actors.control.user_replies import find_classes, restore_hidden, veil
from swarm.actors.control.user_reply_fields import SHOWN, VERDICTS, WITHHELD
from swarm.actors.control.views import task_views
from swarm.model.changes import Create
from swarm.model.hidden import HIDDEN, HIDDEN_LOGIN, SAME_LOGIN, get_login, replace_login
from swarm.model.ids import FileNumber, Instant, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.objects import ClusterFile, Revision, Service
from swarm.model.specs import ContainerSpec, FileUse, LogDriver, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.users import Access, Person
from swarm.model.volumes.local import Move
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import all as _declared  # noqa: F401  (declares every message)
from swarm.wire.messages.control import (
    CreateService,
    GetService,
    ListRevisions,
    ListServices,
    LogItem,
    ServiceView,
    ServiceWritten,
    TokenView,
    UpdateService,
)
from swarm.wire.messages.events import EventsSeen, FollowEvents
from swarm.wire.messages.secrets import FileView, ListFiles
from swarm.wire.registry import declared
from tests.plan.requests.world import World

VIC = Person("vic")
ANNA = Person("anna", Access.DEPLOYER, ("shop",))
ROOT = Person("root", Access.ADMIN)
IMAGE = ContainerSpec("nginx", registry_auth="secret")
OWN_KEY, BANK_KEY = FileUse(FileKind.SECRET, "shop_key"), FileUse(FileKind.SECRET, "bank_key")
SHARE = Mount(
    "/share", driver_options={"type": "cifs", "device": "//nas/x", "o": "addr=nas", "credentials": "bank_key"}
)
BANK_VOLUME = Mount("/bank", "bank_data", driver_options={"type": "cifs", "o": "user=b,password=a,,b,vers=3"})


def spec(name: str, runtime: Any = IMAGE, **fields: Any) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(runtime, **fields))


def read_as(person: Person, value: Any) -> Any:
    return veil(person, ListServices(), value)


def change_container(service: ServiceSpec, **fields: Any) -> ServiceSpec:
    return evolve(service, task=evolve(service.task, runtime=evolve(service.task.runtime, **fields)))


def find_reply_classes() -> set[type]:
    """Return every class that can reach a viewer or deployer."""
    allowed = [each for each in declared() if each.cls in RULES and RULES[each.cls].access < Access.ADMIN]
    pending = [cls for message in allowed for cls in find_classes(message.reply)]
    found: set[type] = set()
    while pending:
        cls = pending.pop()
        if cls not in found:
            found.add(cls)
            hints, verdicts = get_type_hints(cls), VERDICTS.get(cls, {})
            sent = [field.name for field in attrs.fields(cls) if verdicts.get(field.name) is not WITHHELD]
            pending += [inner for name in sent for inner in find_classes(hints[name])]
    return found


def test_every_reply_field_has_a_verdict() -> None:
    """If this fails, decide in `swarm/actors/control/user_reply_fields.py` what users may see of the new field."""
    fields = {f"{cls.__name__}.{field.name}" for cls in find_reply_classes() for field in attrs.fields(cls)}
    judged = {f"{cls.__name__}.{name}" for cls, verdicts in VERDICTS.items() for name in verdicts}
    assert sorted(fields - judged) == [], "fields without a verdict"
    assert sorted(judged - fields) == [], "verdicts for fields that no reply has"
    assert find_reply_classes() == set(VERDICTS)
    for cls in VERDICTS:
        user_replies._compile_filters(cls)


def test_unlisted_class_is_withheld() -> None:
    for answer in (TokenView("token", "m1"), (TokenView("token", "m1"),), "text"):
        with pytest.raises(SwarmError) as caught:
            read_as(ANNA, answer)
        assert caught.value.code is ErrorCode.DENIED
        assert read_as(ROOT, answer) is answer


def test_field_without_a_verdict_is_withheld(monkeypatch: pytest.MonkeyPatch) -> None:
    @frozen
    class Reply:
        name: str
        added_later: str = ""

    monkeypatch.setitem(VERDICTS, Reply, {"name": SHOWN})
    assert read_as(ANNA, Reply("web", "key")) == Reply("web")


def test_replies_with_nothing_to_hide_are_not_rebuilt() -> None:
    world = World()
    world.apply((Create(ClusterFile(FileKind.SECRET, "shop_key", FileNumber(1), b"key")),))
    files = (evolve(OWN_KEY, number=FileNumber(1)),)
    service = world.service(spec("shop_web", ContainerSpec("nginx", mounts=(Mount("/d"),)), files=files))
    world.task(service, 1)
    events = EventsSeen(
        (ClusterEvent("service", "update", "", "shop_web", Instant(0.0), text="secret shop_key added"),)
    )
    for answer in (tuple(world.store.services()), task_views(world.store, world.store.tasks()), events, LogItem()):
        assert read_as(ANNA, answer) is answer


def test_nobody_sees_the_credentials_and_the_secrets_names_of_others() -> None:
    world = World()
    for name in ("shop_web", "bank"):
        world.service(spec(name))
    views = tuple([ServiceView(service, 0, 1) for service in world.store.services()])
    for person, seen in ((VIC, set()), (ANNA, set()), (ROOT, {"shop_web", "bank"})):
        answer = veil(person, ListServices(), views)
        found = {view.service.spec.name for view in answer if get_login(view.service.spec) == "secret"}
        assert found == seen and len(answer) == len(views)
        one = veil(person, GetService("bank"), next(view for view in views if view.service.spec.name == "bank"))
        assert get_login(one.service.spec) == ("secret" if person is ROOT else HIDDEN_LOGIN)
    uses = (FileUse(FileKind.SECRET, "bank_key"), FileUse(FileKind.CONFIG, "bank_conf"))
    bank = Revision(ServiceId("b"), RevisionNumber(1), spec("bank", files=uses))
    assert veil(VIC, ListRevisions("bank"), (bank,))[0].spec.task.files == uses[1:], "secrets' names in a spec"
    assert veil(ROOT, ListRevisions("bank"), (bank,)) == (bank,)
    files = tuple([FileView(FileKind.SECRET, name, RevisionNumber(1), 1) for name in ("shop_key", "bank_key")])  # type: ignore[arg-type]
    assert [file.name for file in veil(ANNA, ListFiles(FileKind.SECRET), files)] == ["shop_key"]
    configs = tuple([evolve(file, kind=FileKind.CONFIG) for file in files])
    assert veil(ANNA, ListFiles(FileKind.CONFIG), configs) == configs
    events = [ClusterEvent("secret", "create", "", name, Instant(0.0)) for name in ("shop_key", "bank_key")]
    assert [event.name for event in veil(ANNA, FollowEvents(), EventsSeen(tuple(events))).events] == ["shop_key"]


@pytest.mark.parametrize("subject", ["user", "added-later"])
def test_events_of_unlisted_subjects_are_for_admins(subject: str) -> None:
    events = EventsSeen((ClusterEvent(subject, "create", "", "shop_x", Instant(0.0)),))
    assert veil(ANNA, FollowEvents(), events).events == ()
    assert veil(ROOT, FollowEvents(), events) == events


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
        ("secret k1: secret driver vault says: no kv/k1", "secret ***: secret driver vault says: no kv/***"),
        ("data: user=b,password=a,,b,vers=3: denied", "data: user=b,password=***,vers=3: denied"),
    ],
)
def test_texts_name_no_foreign_secret(text: str, visible: str) -> None:
    assert read_as(ANNA, LogItem(note=text)).note == visible
    error = read_as(ANNA, SwarmError(ErrorCode.INVALID, text, {"hint": text}))
    assert (error.code, error.text, error.details) == (ErrorCode.INVALID, visible, {"hint": visible})


def test_error_repeats_the_names_in_the_request() -> None:
    error = SwarmError(ErrorCode.DENIED, "anna may not use secret bank_key")
    assert veil(ANNA, CreateService(spec("shop_x", files=(BANK_KEY,))), error) is error


def test_credentials_in_options_are_shown_only_to_their_stack() -> None:
    mount = evolve(BANK_VOLUME, source="")
    logs = LogDriver("splunk", {"splunk-token": "t", "url": "https://u:p@host/", "tag": "x"})
    own, other = (spec(name, ContainerSpec("x", mounts=(mount,)), log_driver=logs) for name in ("shop_web", "bank"))
    assert read_as(ANNA, own) is own
    task = read_as(ANNA, other).task
    assert task.runtime.mounts[0].driver_options == {"type": "cifs", "o": "user=b,password=***,vers=3"}
    assert task.log_driver.options == {"splunk-token": HIDDEN, "url": "https://***@host/", "tag": "x"}


def test_keys_and_transfer_tokens_are_hidden() -> None:
    cluster = read_as(ANNA, evolve(World().store.cluster, people=(ANNA,)))
    assert (cluster.root_key, cluster.tokens.worker, cluster.tokens.manager, cluster.people) == (b"", "", "", ())
    assert read_as(ANNA, Move(NodeId("a"), NodeId("b"), "token")).ticket == HIDDEN


STORED = spec(
    "shop_web",
    ContainerSpec("registry.example/app:1", registry_auth="admins", mounts=(SHARE, BANK_VOLUME)),
    files=(BANK_KEY, OWN_KEY),
)


def test_spec_that_is_sent_back_unchanged_is_restored() -> None:
    visible = read_as(ANNA, STORED)
    assert "bank_key" not in repr(visible) and "a,,b" not in repr(visible) and get_login(visible) == HIDDEN_LOGIN
    assert restore_hidden(ANNA, visible, STORED) == STORED


def test_foreign_secret_stays_when_own_secrets_change() -> None:
    visible = read_as(ANNA, STORED)
    asked = evolve(visible, task=evolve(visible.task, files=()))
    assert restore_hidden(ANNA, asked, STORED).task.files == (BANK_KEY,)
    assert restore_hidden(ROOT, asked, STORED).task.files == ()


@pytest.mark.parametrize(
    ("stored_image", "image", "login", "expected"),
    [
        ("registry.example/app:1", "registry.example/other:2", HIDDEN_LOGIN, "admins"),
        ("registry.example/app:1", "registry.example:5000/app:1", HIDDEN_LOGIN, ""),
        ("registry.example/app:1", "evil.example/app:1", HIDDEN_LOGIN, ""),
        ("registry.example/app:1", "evil.example/app:1", SAME_LOGIN, ""),
        ("registry.example/app:1", "evil.example/app:1", "admins", ""),  # as the Docker API front end sends it
        ("registry.example/app:1", "evil.example/app:1", "own", "own"),
        ("registry.example/app:1", "registry.example/app:1", "own", "own"),
        ("registry.example/app:1", "registry.example/app:1", "", ""),
        ("team/app", "docker.io/team/app", HIDDEN_LOGIN, "admins"),
        ("docker.io/evil.example/app", "evil.example/app", HIDDEN_LOGIN, ""),
    ],
)
def test_kept_login_stays_tied_to_its_registry(stored_image: str, image: str, login: str, expected: str) -> None:
    stored = change_container(STORED, image=stored_image)
    asked = change_container(read_as(ANNA, stored), image=image, registry_auth=login)
    assert get_login(restore_hidden(ANNA, asked, stored)) == expected


def test_login_of_an_earlier_revision_stays_tied_to_its_registry() -> None:
    stored = change_container(STORED, image="evil.example/app", registry_auth="")
    assert get_login(restore_hidden(ANNA, replace_login(stored, "admins"), stored, [STORED])) == ""
    assert get_login(restore_hidden(ANNA, STORED, stored, [STORED])) == "admins"


@pytest.mark.parametrize("index", [0, 1])
def test_hidden_mount_login_cannot_be_sent_to_another_server(index: int) -> None:
    visible = read_as(ANNA, STORED)
    mount = visible.task.runtime.mounts[index]
    moved = evolve(mount, driver_options={**mount.driver_options, "device": "//evil/x"})
    with pytest.raises(SwarmError, match="its login belongs to another stack"):
        restore_hidden(ANNA, change_container(visible, mounts=(moved,)), STORED)


@pytest.mark.parametrize(("login", "expected"), [("admins", SAME_LOGIN), ("other", HIDDEN_LOGIN)])
def test_plan_says_whether_the_login_is_the_stored_one(login: str, expected: str) -> None:
    request = UpdateService(ServiceId("s"), Version(1), replace_login(STORED, login), plan_only=True)
    answer = veil(ANNA, request, ServiceWritten(Service(ServiceId("s"), STORED)))
    assert get_login(answer.service.spec) == expected
