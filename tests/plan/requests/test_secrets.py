"""What requests for secrets and configs change and show, decided on a real store without any actor."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
from attrs import evolve

from swarm.actors.dispatcher.permissions import file_for
from swarm.actors.render_fallback import shown
from swarm.actors.store.proposals import ENTRY_BYTES_MAX
from swarm.model.changes import Create, Delete, Group, Kind, Update
from swarm.model.ids import FileNumber, Instant, RevisionNumber
from swarm.model.objects import UpdateStatus, file_key
from swarm.model.rules.spec_changes import changed_fields
from swarm.model.specs import (
    FIRST_VERSION,
    DriverVolumeSpec,
    FileUse,
    NodeDescription,
    NodeSpec,
    ProcessSpec,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, Role, UpdateState
from swarm.model.versions import FILE_TEMPLATES, SECRET_DRIVERS, VERSION, group_version, message_version
from swarm.model.volumes.csi import DriverVolume
from swarm.plan.requests import secrets as secret_requests
from swarm.plan.requests import services as writes
from swarm.plan.requests import transactions as groups
from swarm.plan.requests.lookup import find_node, find_service
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import GetFile
from swarm.wire.messages.secrets import CreateFile, FileUser, UpdateFile
from tests.plan.requests.world import ME, NOW, World, check_spec, web
from tests.plan.world import preview

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG
LATER = Instant(2000.0)


class FilesWorld(World):
    """A store with secrets and configs, and services that use them."""

    def create(self, name: str = "key", data: bytes = b"one", kind: FileKind = SECRET, **labels: str) -> None:
        self.apply(secret_requests.create_file(self.store, CreateFile(kind, name, data, labels), NOW))

    def update(self, data: bytes | None, name: str = "key", **fields: object) -> Group:
        request = evolve(UpdateFile(SECRET, name, data), **fields)
        group = secret_requests.update_file(self.store, request, ME, LATER)
        self.apply(group)
        return group

    def using(self, spec: ServiceSpec, *uses: FileUse) -> None:
        """Create a service as the API does."""
        asked = evolve(spec, task=evolve(spec.task, files=uses or (FileUse(SECRET, "key"),)))
        check_spec(self.store, asked)
        self.service(secret_requests.with_versions(self.store, asked))

    def change(self, name: str, spec: ServiceSpec) -> None:
        service = find_service(self.store, name)
        spec = secret_requests.with_versions(self.store, spec)
        self.apply(writes.update_service(self.store, service.id, service.version, spec, ME, NOW))

    def set_update(self, name: str, state: UpdateState) -> None:
        service = find_service(self.store, name)
        self.apply((Update(evolve(service, update_status=UpdateStatus(state))),))

    def spec(self, name: str) -> ServiceSpec:
        return find_service(self.store, name).spec

    def numbers(self, name: str) -> list[int]:
        return [use.number for use in self.spec(name).task.files]

    def refusal(self, group: Group) -> ErrorCode | None:
        """What a client would hear of a group that was decided earlier."""
        error = groups.refused([self.judge(group)])
        return None if error is None else error.code


@pytest.fixture
def world() -> FilesWorld:
    return FilesWorld()


def hint(error: pytest.ExceptionInfo[SwarmError]) -> str:
    return error.value.details["hint"]


# --- an upgrade ------------------------------------------------------------------------------------------------------
def test_while_a_manager_is_of_an_older_version_nothing_is_made_that_it_would_stop_at(world: FilesWorld) -> None:
    """Two of three would, and the cluster had no quorum until they were upgraded."""
    manager = NodeSpec(desired_role=Role.MANAGER)
    old, new = NodeDescription("m1", version=FIRST_VERSION), NodeDescription("m2", version=VERSION)
    world.node("w1", description=old)
    world.node("joining", spec=manager, description=NodeDescription())
    world.node("new", spec=manager, description=new)
    group = secret_requests.create_file(world.store, CreateFile(SECRET, "key", b"one"), NOW)
    groups.check_versions(world.store, group)

    id = world.node("old", role=Role.MANAGER, description=old)
    with pytest.raises(SwarmError) as error:
        groups.check_versions(world.store, group)
    assert error.value.code is ErrorCode.PRECONDITION
    assert error.value.text.startswith("manager m1 runs an older version")
    world.create()
    secret = evolve(web(), task=evolve(web().task, files=(FileUse(SECRET, "key", FileNumber(1)),)))
    for spec, is_taken in ((web(), True), (secret, False)):
        _, group = writes.create_service(world.store, spec, ME, NOW, world.ids)
        with nullcontext() if is_taken else pytest.raises(SwarmError):
            groups.check_versions(world.store, group)
    world.apply((Update(evolve(find_node(world.store, id), description=new)),))
    groups.check_versions(world.store, group)


# --- making them ---------------------------------------------------------------------------------------------------
def test_a_first_version_is_shown_without_its_content(world: FilesWorld) -> None:
    world.create(zone="a")
    view = secret_requests.file_view(world.store, SECRET, "KEY")
    assert (view.name, view.number, view.size_bytes, view.labels, view.kept) == ("key", 1, 3, {"zone": "a"}, (1,))
    assert (view.created_at, view.updated_at, view.users) == (NOW, NOW, ())
    assert secret_requests.file_views(world.store, CONFIG, shown) == ()
    assert secret_requests.file_views(world.store, SECRET, shown) == (view,)


def test_what_goes_in_is_in_no_text_of_the_request() -> None:
    assert "hunter" not in repr((CreateFile(SECRET, "key", b"hunter2"), UpdateFile(SECRET, "key", b"hunter2")))


def test_a_name_that_is_taken_is_refused_with_the_way_to_new_content(world: FilesWorld) -> None:
    world.create()
    world.create(kind=CONFIG)
    with pytest.raises(SwarmError) as error:
        world.create("Key")
    assert error.value.code is ErrorCode.EXISTS
    assert hint(error) == "swarm secret update key FILE gives it new content"


@pytest.mark.parametrize(
    ("name", "data", "words"), [("-x", b"1", "-x"), ("x", b"", "empty"), ("x", b"1" * 512_000, "512000")]
)
def test_a_wrong_name_or_size_is_refused(world: FilesWorld, name: str, data: bytes, words: str) -> None:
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
    assert secret_requests.file_view(world.store, SECRET, "key").users == (FileUser("web", FileNumber(2)),)


def test_all_that_is_missing_is_named_with_how_to_make_it(world: FilesWorld) -> None:
    world.create()
    with pytest.raises(SwarmError) as error:
        world.using(
            web(),
            FileUse(SECRET, "no"),
            FileUse(CONFIG, "key"),
            FileUse(SECRET, "key"),
            FileUse(SECRET, "key", FileNumber(7), "k"),
        )
    assert error.value.code is ErrorCode.NOT_FOUND
    assert error.value.text == "service web needs secret no, config key, version 7 of secret key, which are not there"
    assert hint(error) == (
        "swarm secret create no FILE; swarm config create key FILE; swarm svc update web --secret-add key"
    )


def test_a_change_that_would_do_something_can_be_looked_at_first(world: FilesWorld) -> None:
    world.create()
    world.node("a")
    world.using(web())
    spec = secret_requests.with_versions(world.store, evolve(world.spec("web"), name="other"))
    assert [step.verb for step in preview(world.store, spec, NOW, world.ids)] == ["start"]


def test_history_tells_what_changed_by_name_and_version(world: FilesWorld) -> None:
    uses = [
        FileUse(SECRET, "a", FileNumber(1)),
        FileUse(SECRET, "b", FileNumber(1)),
        FileUse(CONFIG, "c", FileNumber(1)),
    ]
    before = web(task=TaskSpec(ProcessSpec(("x",)), files=tuple(uses)))
    changed = (evolve(uses[0], number=2), evolve(uses[2], target="t"), FileUse(CONFIG, "d", FileNumber(4)))
    after = evolve(before, task=evolve(before.task, files=changed, force_update=1))
    words = ["secret a 1 to 2", "secret b removed", "config c", "config d added", "forced"]
    assert changed_fields(before, after) == words


def test_a_job_takes_the_newest_with_its_next_run_and_is_not_run_for_it(world: FilesWorld) -> None:
    world.create()
    world.using(web(name="job", mode=ReplicatedJob(1, 1)))
    world.update(b"two")
    assert (world.numbers("job"), find_service(world.store, "job").job_iteration) == ([1], 0)
    users = secret_requests.file_view(world.store, SECRET, "key").users
    assert users == (FileUser("job", FileNumber(1), is_current=False),)
    world.change("job", world.spec("job"))
    assert (world.numbers("job"), find_service(world.store, "job").job_iteration) == ([2], 1)


# --- rotation ------------------------------------------------------------------------------------------------------
def test_new_content_is_a_revision_of_each_service_that_uses_the_name(world: FilesWorld) -> None:
    world.create()
    world.create("other")
    world.using(web(name="b"), FileUse(SECRET, "Key"), FileUse(SECRET, "key", target="again"), FileUse(SECRET, "other"))
    world.using(web(name="a"))
    world.using(web(name="c"), FileUse(SECRET, "other"))
    group = world.update(b"two")
    assert [change.object.spec.name for change in group if isinstance(change, Update)] == ["a", "b"]
    assert [world.numbers(name) for name in "abc"] == [[2], [2, 2, 1], [1]]
    service = find_service(world.store, "a")
    newest = world.store.revision(service.id, RevisionNumber(2))
    assert newest is not None and (newest.note, newest.author) == ("secret key 1 to 2", ME)
    view = secret_requests.file_view(world.store, SECRET, "key")
    assert (view.created_at, view.updated_at, view.kept) == (NOW, LATER, (1, 2))


def test_the_same_content_again_is_no_change(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    assert world.update(b"one") == ()


def test_the_same_content_again_reaches_a_service_that_was_rolled_back(world: FilesWorld) -> None:
    """The cause was elsewhere and is mended: nobody has to think of other content."""
    world.create()
    world.using(web())
    world.update(b"two")
    _, group = writes.rollback_service(world.store, "web", None, ME, NOW)
    world.apply(group)
    assert world.numbers("web") == [1]
    world.update(b"two")
    assert world.numbers("web") == [2]
    assert secret_requests.file_view(world.store, SECRET, "key").kept == (1, 2)


def test_who_changes_a_service_next_leaves_it_out(world: FilesWorld) -> None:
    world.create()
    for name in ("a", "b"):
        world.using(web(name=name))
    request = UpdateFile(SECRET, "key", b"two", leave=("b",))
    looked = secret_requests.planned(world.store, request, secret_requests.update_file(world.store, request, ME, LATER))
    assert (looked.is_new, looked.file.number, [it.spec.name for it in looked.services]) == (True, 1, ["a"])
    world.update(b"two", leave=("b",))
    assert (world.numbers("a"), world.numbers("b")) == ([2], [1])
    world.update(b"two")
    assert world.numbers("b") == [2]


def test_labels_alone_replace_no_task(world: FilesWorld) -> None:
    world.create(zone="a", tier="1")
    world.using(web())
    group = world.update(None, labels={"zone": "b"}, labels_removed=("tier",))
    assert [type(change) for change in group] == [Create]
    view = secret_requests.file_view(world.store, SECRET, "key")
    assert (view.number, view.size_bytes, view.labels) == (2, 3, {"zone": "b"})
    assert view.users == (FileUser("web", FileNumber(1), is_current=True),)
    assert world.update(b"one") == (), "its tasks have this content"
    with pytest.raises(SwarmError, match="no label tier"):
        world.update(None, labels_removed=("tier",))


def test_labels_alone_give_no_service_other_content(world: FilesWorld) -> None:
    """It was rolled back to the old content, and whoever sorts secrets does not ask to try the new one again."""
    world.create()
    world.using(web())
    world.update(b"two")
    _, group = writes.rollback_service(world.store, "web", None, ME, NOW)
    world.apply(group)
    world.update(None, labels={"zone": "b"})
    assert world.numbers("web") == [1]


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
def test_the_same_content_again_goes_on_with_a_halted_update(world: FilesWorld, state: UpdateState) -> None:
    """Some of its tasks have the old password still: to say that nothing is to be done would have it taken away."""
    world.create()
    world.using(web())
    world.update(b"two")
    world.set_update("web", state)
    before = find_service(world.store, "web")
    request = UpdateFile(SECRET, "key", b"two")
    group = world.update(b"two")
    after = find_service(world.store, "web")
    assert (after.update_status, after.previous, world.numbers("web")) == (None, before.previous, [2])
    assert secret_requests.file_written(world.store, request, group).services == (after,)
    world.set_update("web", state)
    assert world.update(None, labels={"a": "b"})[1:] == ()


def test_the_same_content_again_is_waited_for_where_it_still_rolls_out(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    world.using(web(name="other"))
    request = UpdateFile(SECRET, "key", b"two")
    world.update(b"two")
    world.set_update("web", UpdateState.UPDATING)
    assert world.update(b"two") == ()
    written = secret_requests.file_written(world.store, request, ())
    assert (written.is_new, [service.spec.name for service in written.services]) == (False, ["web"])
    assert [(user.service, user.is_updating) for user in written.file.users] == [("other", False), ("web", True)]
    assert secret_requests.file_written(world.store, evolve(request, data=None), ()).services == ()


def test_of_a_name_that_is_not_there_nothing_is_updated_removed_or_shown(world: FilesWorld) -> None:
    for ask in (
        lambda: world.update(b"two"),
        lambda: secret_requests.remove_files(world.store, SECRET, ["key"]),
        lambda: secret_requests.file_view(world.store, SECRET, "key"),
        lambda: secret_requests.config_content(world.store, "key", FileNumber(0)),
    ):
        with pytest.raises(SwarmError) as error:
            ask()
        assert error.value.code is ErrorCode.NOT_FOUND and "create NAME FILE" in hint(error)


def test_a_rotation_that_is_larger_than_one_change_is_refused_with_another_way(world: FilesWorld) -> None:
    world.create()
    for name in "abcd":
        world.using(web(name=name, labels={"text": name * (ENTRY_BYTES_MAX // 6)}))
    with pytest.raises(SwarmError) as error:
        world.update(b"x" * 500_000)
    assert error.value.code is ErrorCode.INVALID and "4 services" in error.value.text
    assert "swarm secret create key-2 FILE" in hint(error) and "--secret-add key-2:key" in hint(error)


# --- at once -------------------------------------------------------------------------------------------------------
def test_of_two_updates_at_once_the_second_is_refused_and_decided_anew(world: FilesWorld) -> None:
    world.create()
    late = secret_requests.update_file(world.store, UpdateFile(SECRET, "key", b"late"), ME, LATER)
    world.update(b"two")
    assert world.refusal(late) is ErrorCode.EXISTS
    world.update(b"late")
    assert secret_requests.file_view(world.store, SECRET, "key").number == 3


def test_a_service_that_is_made_while_its_secret_is_rotated_does_not_keep_the_old_one(world: FilesWorld) -> None:
    world.create()
    asked = web(task=TaskSpec(ProcessSpec(("x",)), files=(FileUse(SECRET, "key"),)))
    spec = secret_requests.with_versions(world.store, asked)
    _, group = writes.create_service(world.store, spec, ME, NOW, world.ids)
    late = (*secret_requests.still_newest(world.store, asked), *group)
    before = list(world.store.files.all())
    assert secret_requests.still_newest(world.store, spec) == (), "who names a version wants that one"
    world.apply(secret_requests.still_newest(world.store, asked))
    assert list(world.store.files.all()) == before
    world.update(b"two")
    assert world.refusal(late) is ErrorCode.EXISTS


# --- removal and the way back --------------------------------------------------------------------------------------
def test_what_services_use_is_kept_and_all_of_them_are_named(world: FilesWorld) -> None:
    world.create()
    world.create("free")
    world.create("other")
    for name in ("b", "a"):
        world.using(web(name=name))
    world.using(web(name="c"), FileUse(SECRET, "other"))
    with pytest.raises(SwarmError) as error:
        secret_requests.remove_files(world.store, SECRET, ["free", "KEY", "other"])
    assert error.value.code is ErrorCode.PRECONDITION
    assert error.value.text == "secret key is used by services a, b; secret other is used by service c"
    ways = (
        "swarm svc update a --secret-rm key; swarm svc update b --secret-rm key; swarm svc update c --secret-rm other"
    )
    assert hint(error) == ways
    world.apply(secret_requests.remove_files(world.store, SECRET, ["free", "Free"]))
    assert [view.name for view in secret_requests.file_views(world.store, SECRET, shown)] == ["key", "other"]


def test_what_an_unfinished_update_may_return_to_is_kept(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    world.change("web", web())
    world.set_update("web", UpdateState.UPDATING)
    with pytest.raises(SwarmError) as error:
        secret_requests.remove_files(world.store, SECRET, ["key"])
    assert error.value.code is ErrorCode.PRECONDITION
    assert error.value.text == "an unfinished update of service web may return to secret key"
    first = file_key(SECRET, "key", FileNumber(1))
    assert world.refusal((Delete(Kind.FILE, first),)) is ErrorCode.PRECONDITION, "the store holds the same"


def test_a_revision_whose_version_was_removed_is_no_way_back(world: FilesWorld) -> None:
    world.create()
    world.using(web())
    world.change("web", web())
    world.apply(secret_requests.remove_files(world.store, SECRET, ["key"]))
    with pytest.raises(SwarmError) as error:
        writes.rollback_service(world.store, "web", None, ME, NOW)
    assert error.value.text == "revision 1 of service web needs secret key, which is not there"
    world.create(data=b"something else")
    assert secret_requests.file_view(world.store, SECRET, "key").number == 2, "revision 1 named another content"
    with pytest.raises(SwarmError) as error:
        writes.rollback_service(world.store, "web", None, ME, NOW)
    assert "needs version 1 of secret key" in error.value.text


def test_a_config_is_read_in_any_version_that_is_kept(world: FilesWorld) -> None:
    world.create("motd", b"hello", CONFIG)
    world.update(b"bye", "motd", kind=CONFIG)
    assert secret_requests.config_content(world.store, "motd", FileNumber(0)).data == b"bye"
    assert secret_requests.config_content(world.store, "motd", FileNumber(1)).data == b"hello"
    with pytest.raises(SwarmError, match="it has 1, 2"):
        secret_requests.config_content(world.store, "motd", FileNumber(3))


def test_a_template_stays_one_and_becomes_one_with_a_new_version() -> None:
    world = FilesWorld()
    world.apply(
        secret_requests.create_file(world.store, CreateFile(CONFIG, "conf", b"{{.Task.Slot}}", {}, "golang"), NOW)
    )
    world.using(web(), FileUse(CONFIG, "conf"))
    assert secret_requests.file_view(world.store, CONFIG, "conf").template == "golang"
    world.update(b"{{.Task.ID}}", "conf", kind=CONFIG)
    newest = world.store.files.newest(CONFIG, "conf")
    assert newest is not None and (newest.number, newest.template) == (2, "golang")
    world.update(b"{{.Task.ID}}", "conf", kind=CONFIG, template="")
    assert [use.number for use in world.spec("web").task.files] == [3], "its tasks get other content"
    with pytest.raises(SwarmError, match="template driver 'jinja' is not known: golang"):
        secret_requests.create_file(world.store, CreateFile(CONFIG, "other", b"", {}, "jinja"), NOW)


def test_managers_and_nodes_that_do_not_know_templates_get_none() -> None:
    world = FilesWorld()
    request = CreateFile(CONFIG, "conf", b"{{.Task.Slot}}", {}, "golang")
    assert message_version(request) == FILE_TEMPLATES > message_version(evolve(request, template=""))
    group = secret_requests.create_file(world.store, request, NOW)
    assert groups.group_version(group) == FILE_TEMPLATES
    world.apply(group)
    world.using(web(), FileUse(CONFIG, "conf"))
    id = world.node("w1")
    task = world.task(find_service(world.store, "web").id, 1, node_id=id)
    asked = GetFile("session", task, CONFIG, "conf", FileNumber(1))
    with pytest.raises(SwarmError, match="is a template, which this node's version of swarm cannot expand"):
        file_for(world.store, id, asked)
    node = find_node(world.store, "w1")
    world.apply((Update(evolve(node, description=evolve(node.description, version=FILE_TEMPLATES))),))
    assert file_for(world.store, id, asked).template == "golang"


def test_a_secret_of_a_driver_has_no_content_of_its_own() -> None:
    world = FilesWorld()
    world.apply(secret_requests.create_file(world.store, CreateFile(SECRET, "key", b"", {}, "", "vault"), NOW))
    assert secret_requests.file_view(world.store, SECRET, "key").driver == "vault"
    with pytest.raises(SwarmError, match="has its content from the driver vault") as caught:
        world.update(b"new")
    assert "svc update NAME --force" in caught.value.details["hint"]
    world.using(web(name="app"))
    assert world.update(b"", driver="vault") == ()  # as a stack says it
    world.update(b"own", driver="")
    assert world.numbers("app") == [2]
    world.update(b"", driver="org/vault:2")
    world.update(b"own", driver="")
    world.apply((Create(DriverVolume("v1", DriverVolumeSpec("data", "disk", secrets={"k": "key"}))),))
    with pytest.raises(SwarmError, match="volume data has secret key, which a driver would only give to tasks"):
        world.update(b"", driver="vault")


@pytest.mark.parametrize(
    ("kind", "data", "driver", "why"),
    [
        (CONFIG, b"", "vault", "config key cannot have a driver; secrets can"),
        (SECRET, b"x", "vault", "secret key has content and a driver"),
        (SECRET, b"", "../../engine", "is not the name of a secret driver"),
        (SECRET, b"", "a/../b", "is not the name of a secret driver"),
        (SECRET, b"", "a b", "is not the name of a secret driver"),
        (SECRET, b"", "v?x=1", "is not the name of a secret driver"),
        (SECRET, b"", "v" * 256, "is not the name of a secret driver"),
        (SECRET, b"", "", "secret key is empty"),
    ],
)
def test_a_wrong_driver_is_refused(kind: FileKind, data: bytes, driver: str, why: str) -> None:
    with pytest.raises(SwarmError, match=why):
        secret_requests.create_file(FilesWorld().store, CreateFile(kind, "key", data, {}, "", driver), NOW)


def test_managers_that_do_not_know_secret_drivers_get_no_such_secret() -> None:
    world, request = FilesWorld(), CreateFile(SECRET, "key", b"", {}, "", "vault")
    group = secret_requests.create_file(world.store, request, NOW)
    assert message_version(request) == group_version(group) == SECRET_DRIVERS
