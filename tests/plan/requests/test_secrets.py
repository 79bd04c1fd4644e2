"""Tests what secret and config requests change and return, using a real store and no actors."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
from attrs import evolve

from swarm.actors.dispatcher.permissions import get_permitted_file
from swarm.actors.render_fallback import render_or_fall_back
from swarm.actors.store.proposals import ENTRY_BYTES_MAX
from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.features import VERSION, Feature
from swarm.model.ids import FileNumber, Instant, RevisionNumber
from swarm.model.objects import UpdateStatus, make_file_key
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import (
    FIRST_PROTOCOL_VERSION,
    CsiVolumeSpec,
    FileReference,
    NodeDescription,
    NodeSpec,
    ProcessSpec,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, Role, UpdateState
from swarm.model.versions import compute_message_version, compute_transaction_version
from swarm.model.volumes.csi import CsiVolume
from swarm.plan.requests import secrets as secret_requests
from swarm.plan.requests import services as service_requests
from swarm.plan.requests import transactions as groups
from swarm.plan.requests.lookup import find_node, find_service
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import GetFile
from swarm.wire.messages.secrets import CreateFile, FileConsumer, UpdateFile
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.world import ME, NOW, World, check_spec, web
from tests.plan.world import preview

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG
LATER = Instant(2000.0)


class FilesWorld(World):
    """A store with secrets and configs, and services that use them."""

    def create(self, name: str = "key", data: bytes = b"one", kind: FileKind = SECRET, **labels: str) -> None:
        self.apply(secret_requests.create_file(self.store, CreateFile(kind, name, data, labels), NOW))

    def update(self, data: bytes | None, name: str = "key", **fields: object) -> Transaction:
        request = evolve(UpdateFile(SECRET, name, data), **fields)
        group = secret_requests.update_file(self.store, request, ME, LATER)
        self.apply(group)
        return group

    def using(self, spec: ServiceSpec, *uses: FileReference) -> None:
        """Create a service as the API does."""
        asked = evolve(spec, task=evolve(spec.task, files=uses or (FileReference(SECRET, "key"),)))
        check_spec(self.store, asked)
        self.service(secret_requests.pin_file_versions(self.store, asked))

    def change(self, name: str, spec: ServiceSpec) -> None:
        service = find_service(self.store, name)
        spec = secret_requests.pin_file_versions(self.store, spec)
        self.apply(service_requests.update_service(self.store, service.id, service.version, spec, ME, NOW))

    def set_update(self, name: str, state: UpdateState) -> None:
        service = find_service(self.store, name)
        self.apply((Update(evolve(service, update_status=UpdateStatus(state))),))

    def spec(self, name: str) -> ServiceSpec:
        return find_service(self.store, name).spec

    def numbers(self, name: str) -> list[int]:
        return [use.number for use in self.spec(name).task.files]

    def refusal(self, group: Transaction) -> ErrorCode | None:
        """Return the error code that a client would get if this previously planned transaction were applied now."""
        error = groups.find_commit_error([self.judge(group)])
        return None if error is None else error.code


@pytest.fixture
def world() -> FilesWorld:
    return FilesWorld()


def hint(error: pytest.ExceptionInfo[SwarmError]) -> str:
    return error.value.details["hint"]


# --- upgrades --------------------------------------------------------------------------------------------------------
def test_secrets_are_rejected_while_a_manager_is_too_old_to_apply_them(world: FilesWorld) -> None:
    """Regression test: two of three managers stopped at such an entry, and the cluster had no quorum until they were
    upgraded.
    """
    manager = NodeSpec(desired_role=Role.MANAGER)
    old, new = NodeDescription("m1", version=FIRST_PROTOCOL_VERSION), NodeDescription("m2", version=VERSION)
    world.node("w1", description=evolve(old, hostname="w1"))
    world.node("joining", spec=manager, description=NodeDescription())
    world.node("new", spec=manager, description=new)
    group = secret_requests.create_file(world.store, CreateFile(SECRET, "key", b"one"), NOW)
    groups.check_manager_versions(world.store, group)

    id = world.node("old", role=Role.MANAGER, manager=RAFT_MEMBER, description=old)
    with pytest.raises(SwarmError) as error:
        groups.check_manager_versions(world.store, group)
    assert error.value.code is ErrorCode.PRECONDITION
    assert error.value.text.startswith("manager m1 runs an older version")
    world.create()
    secret = evolve(web(), task=evolve(web().task, files=(FileReference(SECRET, "key", FileNumber(1)),)))
    for spec, is_taken in ((web(), True), (secret, False)):
        _, group = service_requests.create_service(world.store, spec, ME, NOW, world.ids)
        with nullcontext() if is_taken else pytest.raises(SwarmError):
            groups.check_manager_versions(world.store, group)
    world.apply((Update(evolve(find_node(world.store, id), description=new)),))
    groups.check_manager_versions(world.store, group)


# --- creation ------------------------------------------------------------------------------------------------------
def test_new_secret_is_listed_without_its_content(world: FilesWorld) -> None:
    world.create(zone="a")
    view = secret_requests.build_file_view(world.store, SECRET, "KEY")
    assert (view.name, view.number, view.size_bytes, view.labels, view.kept) == ("key", 1, 3, {"zone": "a"}, (1,))
    assert (view.created_at, view.updated_at, view.users) == (NOW, NOW, ())
    assert secret_requests.list_file_views(world.store, CONFIG, render_or_fall_back) == ()
    assert secret_requests.list_file_views(world.store, SECRET, render_or_fall_back) == (view,)


def test_request_repr_omits_the_secret_content() -> None:
    assert "hunter" not in repr((CreateFile(SECRET, "key", b"hunter2"), UpdateFile(SECRET, "key", b"hunter2")))


def test_duplicate_name_is_rejected_with_a_hint_to_update(world: FilesWorld) -> None:
    world.create()
    world.create(kind=CONFIG)
    with pytest.raises(SwarmError) as error:
        world.create("Key")
    assert error.value.code is ErrorCode.EXISTS
    assert hint(error) == "to change its content, run `swarm secret update key FILE`"


@pytest.mark.parametrize(
    ("name", "data", "words"), [("-x", b"1", "-x"), ("x", b"", "empty"), ("x", b"1" * 512_000, "512000")]
)
def test_invalid_name_or_size_is_rejected(world: FilesWorld, name: str, data: bytes, words: str) -> None:
    with pytest.raises(SwarmError) as error:
        world.create(name, data)
    assert error.value.code is ErrorCode.INVALID and words in error.value.text
    world.create()
    if name == "x":
        with pytest.raises(SwarmError) as error:
            world.update(data)
        assert error.value.code is ErrorCode.INVALID and words in error.value.text


# --- services that use them ----------------------------------------------------------------------------------------
def test_a_service_gets_the_newest_version_and_keeps_it(world: FilesWorld) -> None:
    world.create()
    world.update(b"two")
    world.using(web())
    assert world.numbers("web") == [2]
    assert secret_requests.build_file_view(world.store, SECRET, "key").users == (FileConsumer("web", FileNumber(2)),)


def test_error_lists_all_missing_files_with_commands_to_fix_them(world: FilesWorld) -> None:
    world.create()
    with pytest.raises(SwarmError) as error:
        world.using(
            web(),
            FileReference(SECRET, "no"),
            FileReference(CONFIG, "key"),
            FileReference(SECRET, "key"),
            FileReference(SECRET, "key", FileNumber(7), "k"),
        )
    assert error.value.code is ErrorCode.NOT_FOUND
    assert error.value.text == "service web needs secret no, config key, version 7 of secret key, which do not exist"
    assert hint(error) == (
        "swarm secret create no FILE; swarm config create key FILE; swarm svc update web --secret-add key"
    )


def test_service_that_uses_a_secret_can_be_previewed(world: FilesWorld) -> None:
    world.create()
    world.node("a")
    world.using(web())
    spec = secret_requests.pin_file_versions(world.store, evolve(world.spec("web"), name="other"))
    assert [step.verb for step in preview(world.store, spec, NOW, world.ids)] == ["start"]


def test_history_lists_file_changes_by_name_and_version(world: FilesWorld) -> None:
    uses = [
        FileReference(SECRET, "a", FileNumber(1)),
        FileReference(SECRET, "b", FileNumber(1)),
        FileReference(CONFIG, "c", FileNumber(1)),
    ]
    before = web(task=TaskSpec(ProcessSpec(("x",)), files=tuple(uses)))
    changed = (evolve(uses[0], number=2), evolve(uses[2], target="t"), FileReference(CONFIG, "d", FileNumber(4)))
    after = evolve(before, task=evolve(before.task, files=changed, force_update=1))
    words = ["secret a 1 to 2", "secret b removed", "config c", "config d added", "forced"]
    assert describe_spec_changes(before, after) == words


def test_job_gets_the_newest_version_at_its_next_run_and_is_not_rerun(world: FilesWorld) -> None:
    world.create()
    world.using(web(name="job", mode=ReplicatedJob(1, 1)))
    world.update(b"two")
    assert (world.numbers("job"), find_service(world.store, "job").job_iteration) == ([1], 0)
    users = secret_requests.build_file_view(world.store, SECRET, "key").users
    assert users == (FileConsumer("job", FileNumber(1), is_current=False),)
    world.change("job", world.spec("job"))
    assert (world.numbers("job"), find_service(world.store, "job").job_iteration) == ([2], 1)


# --- rotation ------------------------------------------------------------------------------------------------------
def test_new_content_creates_a_revision_of_each_consumer(world: FilesWorld) -> None:
    world.create()
    world.create("other")
    world.using(
        web(name="b"),
        FileReference(SECRET, "Key"),
        FileReference(SECRET, "key", target="again"),
        FileReference(SECRET, "other"),
    )
    world.using(web(name="a"))
    world.using(web(name="c"), FileReference(SECRET, "other"))
    group = world.update(b"two")
    assert [change.object.spec.name for change in group if isinstance(change, Update)] == ["a", "b"]
    assert [world.numbers(name) for name in "abc"] == [[2], [2, 2, 1], [1]]
    service = find_service(world.store, "a")
    newest = world.store.revision(service.id, RevisionNumber(2))
    assert newest is not None and (newest.note, newest.author) == ("secret key 1 to 2", ME)
    view = secret_requests.build_file_view(world.store, SECRET, "key")
    assert (view.created_at, view.updated_at, view.kept) == (NOW, LATER, (1, 2))


def test_update_with_identical_content_is_a_no_op(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    assert world.update(b"one") == ()


def test_identical_content_is_reapplied_to_a_rolled_back_service(world: FilesWorld) -> None:
    """The rollback had an unrelated cause that is now fixed, so the user should not have to change the content to retry."""
    world.create()
    world.using(web())
    world.update(b"two")
    _, group = service_requests.rollback_service(world.store, "web", None, ME, NOW)
    world.apply(group)
    assert world.numbers("web") == [1]
    world.update(b"two")
    assert world.numbers("web") == [2]
    assert secret_requests.build_file_view(world.store, SECRET, "key").kept == (1, 2)


def test_update_skips_the_services_that_the_request_excludes(world: FilesWorld) -> None:
    world.create()
    for name in ("a", "b"):
        world.using(web(name=name))
    request = UpdateFile(SECRET, "key", b"two", leave=("b",))
    looked = secret_requests.build_dry_run_reply(
        world.store, request, secret_requests.update_file(world.store, request, ME, LATER)
    )
    assert (looked.is_new, looked.file.number, [it.spec.name for it in looked.services]) == (True, 1, ["a"])
    world.update(b"two", leave=("b",))
    assert (world.numbers("a"), world.numbers("b")) == ([2], [1])
    world.update(b"two")
    assert world.numbers("b") == [2]


def test_label_only_update_replaces_no_tasks(world: FilesWorld) -> None:
    world.create(zone="a", tier="1")
    world.using(web())
    group = world.update(None, labels={"zone": "b"}, labels_removed=("tier",))
    assert [type(change) for change in group] == [Create]
    view = secret_requests.build_file_view(world.store, SECRET, "key")
    assert (view.number, view.size_bytes, view.labels) == (2, 3, {"zone": "b"})
    assert view.users == (FileConsumer("web", FileNumber(1), is_current=True),)
    assert world.update(b"one") == (), "its tasks have this content"
    with pytest.raises(SwarmError, match="no label tier"):
        world.update(None, labels_removed=("tier",))


def test_label_only_update_does_not_change_a_services_content(world: FilesWorld) -> None:
    """The service was rolled back to the old content, and relabeling a secret is not a request to retry the new content."""
    world.create()
    world.using(web())
    world.update(b"two")
    _, group = service_requests.rollback_service(world.store, "web", None, ME, NOW)
    world.apply(group)
    world.update(None, labels={"zone": "b"})
    assert world.numbers("web") == [1]


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
def test_identical_content_resumes_a_paused_update(world: FilesWorld, state: UpdateState) -> None:
    """Some tasks still have the old password. If the reply said that nothing needs to be done, the operator would
    revoke it.
    """
    world.create()
    world.using(web())
    world.update(b"two")
    world.set_update("web", state)
    before = find_service(world.store, "web")
    request = UpdateFile(SECRET, "key", b"two")
    group = world.update(b"two")
    after = find_service(world.store, "web")
    assert (after.update_status, after.previous, world.numbers("web")) == (None, before.previous, [2])
    assert secret_requests.build_update_reply(world.store, request, group).services == (after,)
    world.set_update("web", state)
    assert world.update(None, labels={"a": "b"})[1:] == ()


def test_identical_content_waits_for_services_still_rolling_out(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    world.using(web(name="other"))
    request = UpdateFile(SECRET, "key", b"two")
    world.update(b"two")
    world.set_update("web", UpdateState.UPDATING)
    assert world.update(b"two") == ()
    written = secret_requests.build_update_reply(world.store, request, ())
    assert (written.is_new, [service.spec.name for service in written.services]) == (False, ["web"])
    assert [(user.service, user.is_updating) for user in written.file.users] == [("other", False), ("web", True)]
    assert secret_requests.build_update_reply(world.store, evolve(request, data=None), ()).services == ()


def test_missing_name_cannot_be_updated_removed_or_inspected(world: FilesWorld) -> None:
    for ask in (
        lambda: world.update(b"two"),
        lambda: secret_requests.remove_files(world.store, SECRET, ["key"]),
        lambda: secret_requests.build_file_view(world.store, SECRET, "key"),
        lambda: secret_requests.get_config_content(world.store, "key", FileNumber(0)),
    ):
        with pytest.raises(SwarmError) as error:
            ask()
        assert error.value.code is ErrorCode.NOT_FOUND and "create NAME FILE" in hint(error)


def test_rotation_too_large_for_one_entry_is_rejected_with_a_workaround(world: FilesWorld) -> None:
    world.create()
    for name in "abcd":
        world.using(web(name=name, labels={"text": name * (ENTRY_BYTES_MAX // 6)}))
    with pytest.raises(SwarmError) as error:
        world.update(b"x" * 500_000)
    assert error.value.code is ErrorCode.INVALID and "4 services" in error.value.text
    assert "swarm secret create key-2 FILE" in hint(error) and "--secret-add key-2:key" in hint(error)


# --- concurrency ---------------------------------------------------------------------------------------------------
def test_second_of_two_concurrent_updates_is_rejected_and_can_be_retried(world: FilesWorld) -> None:
    world.create()
    late = secret_requests.update_file(world.store, UpdateFile(SECRET, "key", b"late"), ME, LATER)
    world.update(b"two")
    assert world.refusal(late) is ErrorCode.EXISTS
    world.update(b"late")
    assert secret_requests.build_file_view(world.store, SECRET, "key").number == 3


def test_service_created_during_rotation_does_not_get_the_old_version(world: FilesWorld) -> None:
    world.create()
    asked = web(task=TaskSpec(ProcessSpec(("x",)), files=(FileReference(SECRET, "key"),)))
    spec = secret_requests.pin_file_versions(world.store, asked)
    _, group = service_requests.create_service(world.store, spec, ME, NOW, world.ids)
    late = (*secret_requests.build_version_guards(world.store, asked), *group)
    before = list(world.store.files.all())
    assert secret_requests.build_version_guards(world.store, spec) == (), "who names a version wants that one"
    world.apply(secret_requests.build_version_guards(world.store, asked))
    assert list(world.store.files.all()) == before
    world.update(b"two")
    assert world.refusal(late) is ErrorCode.EXISTS


# --- removal and rollback ------------------------------------------------------------------------------------------
def test_removing_secrets_in_use_fails_and_lists_all_consumers(world: FilesWorld) -> None:
    world.create()
    world.create("free")
    world.create("other")
    for name in ("b", "a"):
        world.using(web(name=name))
    world.using(web(name="c"), FileReference(SECRET, "other"))
    with pytest.raises(SwarmError) as error:
        secret_requests.remove_files(world.store, SECRET, ["free", "KEY", "other"])
    assert error.value.code is ErrorCode.PRECONDITION
    assert error.value.text == "secret key is used by services a, b; secret other is used by service c"
    ways = (
        "swarm svc update a --secret-rm key; swarm svc update b --secret-rm key; swarm svc update c --secret-rm other"
    )
    assert hint(error) == ways
    world.apply(secret_requests.remove_files(world.store, SECRET, ["free", "Free"]))
    assert [view.name for view in secret_requests.list_file_views(world.store, SECRET, render_or_fall_back)] == [
        "key",
        "other",
    ]


def test_secret_that_an_unfinished_update_may_roll_back_to_is_kept(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    world.change("web", web())
    world.set_update("web", UpdateState.UPDATING)
    with pytest.raises(SwarmError) as error:
        secret_requests.remove_files(world.store, SECRET, ["key"])
    assert error.value.code is ErrorCode.PRECONDITION
    assert error.value.text == "an unfinished update of service web may roll back to secret key"
    first = make_file_key(SECRET, "key", FileNumber(1))
    assert world.refusal((Delete(Kind.FILE, first),)) is ErrorCode.PRECONDITION, "the store holds the same"


def test_rollback_to_a_revision_with_a_removed_secret_is_rejected(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    world.change("web", web())
    world.apply(secret_requests.remove_files(world.store, SECRET, ["key"]))
    with pytest.raises(SwarmError) as error:
        service_requests.rollback_service(world.store, "web", None, ME, NOW)
    assert error.value.text == "revision 1 of service web needs secret key, which does not exist"
    world.create(data=b"something else")
    assert secret_requests.build_file_view(world.store, SECRET, "key").number == 2, "revision 1 named another content"
    with pytest.raises(SwarmError) as error:
        service_requests.rollback_service(world.store, "web", None, ME, NOW)
    assert "needs version 1 of secret key" in error.value.text


def test_any_retained_config_version_can_be_read(world: FilesWorld) -> None:
    world.create("motd", b"hello", CONFIG)
    world.update(b"bye", "motd", kind=CONFIG)
    assert secret_requests.get_config_content(world.store, "motd", FileNumber(0)).data == b"bye"
    assert secret_requests.get_config_content(world.store, "motd", FileNumber(1)).data == b"hello"
    with pytest.raises(SwarmError, match="the stored versions are 1, 2"):
        secret_requests.get_config_content(world.store, "motd", FileNumber(3))


def test_template_driver_is_inherited_and_changing_it_creates_a_version() -> None:
    world = FilesWorld()
    world.apply(
        secret_requests.create_file(world.store, CreateFile(CONFIG, "conf", b"{{.Task.Slot}}", {}, "golang"), NOW)
    )
    world.using(web(), FileReference(CONFIG, "conf"))
    assert secret_requests.build_file_view(world.store, CONFIG, "conf").template == "golang"
    world.update(b"{{.Task.ID}}", "conf", kind=CONFIG)
    newest = world.store.files.get_latest(CONFIG, "conf")
    assert newest is not None and (newest.number, newest.template) == (2, "golang")
    world.update(b"{{.Task.ID}}", "conf", kind=CONFIG, template="")
    assert [use.number for use in world.spec("web").task.files] == [3], "its tasks get other content"
    with pytest.raises(SwarmError, match="unknown template driver 'jinja': use golang"):
        secret_requests.create_file(world.store, CreateFile(CONFIG, "other", b"", {}, "jinja"), NOW)


def test_templates_are_not_sent_to_managers_or_nodes_that_lack_support() -> None:
    world = FilesWorld()
    request = CreateFile(CONFIG, "conf", b"{{.Task.Slot}}", {}, "golang")
    assert (
        compute_message_version(request)
        == Feature.FILE_TEMPLATES
        > compute_message_version(evolve(request, template=""))
    )
    group = secret_requests.create_file(world.store, request, NOW)
    assert groups.compute_transaction_version(group) == Feature.FILE_TEMPLATES
    world.apply(group)
    world.using(web(), FileReference(CONFIG, "conf"))
    id = world.node("w1")
    task = world.task(find_service(world.store, "web").id, 1, node_id=id)
    asked = GetFile("session", task, CONFIG, "conf", FileNumber(1))
    with pytest.raises(SwarmError, match="is a template, which this node's version of swarm cannot expand"):
        get_permitted_file(world.store, id, asked)
    node = find_node(world.store, "w1")
    world.apply((Update(evolve(node, description=evolve(node.description, version=Feature.FILE_TEMPLATES))),))
    assert get_permitted_file(world.store, id, asked).template == "golang"


def test_driver_backed_secret_has_no_content_of_its_own() -> None:
    world = FilesWorld()
    world.apply(secret_requests.create_file(world.store, CreateFile(SECRET, "key", b"", {}, "", "vault"), NOW))
    assert secret_requests.build_file_view(world.store, SECRET, "key").driver == "vault"
    with pytest.raises(SwarmError, match="gets its content from driver vault") as caught:
        world.update(b"new")
    assert "svc update NAME --force" in caught.value.details["hint"]
    world.using(web(name="app"))
    assert world.update(b"", driver="vault") == ()  # as in a stack deployment
    world.update(b"own", driver="")
    assert world.numbers("app") == [2]
    world.update(b"", driver="org/vault:2")
    world.update(b"own", driver="")
    world.apply((Create(CsiVolume("v1", CsiVolumeSpec("data", "disk", secrets={"k": "key"}))),))
    with pytest.raises(SwarmError, match="volume data uses secret key, but a driver"):
        world.update(b"", driver="vault")


@pytest.mark.parametrize(
    ("kind", "data", "driver", "why"),
    [
        (CONFIG, b"", "vault", "config key cannot have a driver; only secrets can"),
        (SECRET, b"x", "vault", "secret key cannot have both content and a driver"),
        (SECRET, b"", "../../engine", "is not a valid driver name"),
        (SECRET, b"", "a/../b", "is not a valid driver name"),
        (SECRET, b"", "a b", "is not a valid driver name"),
        (SECRET, b"", "v?x=1", "is not a valid driver name"),
        (SECRET, b"", "v" * 256, "is not a valid driver name"),
        (SECRET, b"", "", "secret key is empty"),
    ],
)
def test_invalid_secret_driver_is_rejected(kind: FileKind, data: bytes, driver: str, why: str) -> None:
    with pytest.raises(SwarmError, match=why):
        secret_requests.create_file(FilesWorld().store, CreateFile(kind, "key", data, {}, "", driver), NOW)


def test_driver_backed_secret_requires_managers_that_support_it() -> None:
    world, request = FilesWorld(), CreateFile(SECRET, "key", b"", {}, "", "vault")
    group = secret_requests.create_file(world.store, request, NOW)
    assert compute_message_version(request) == compute_transaction_version(group) == Feature.SECRET_DRIVERS
