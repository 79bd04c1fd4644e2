"""Tests for secrets and configs in the store: versions are immutable, and only unused ones can be deleted."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Kind, RefusalCode, Transaction, TransactionRefusal, Update
from swarm.model.events import Event
from swarm.model.objects import ClusterFile, Revision, Service, StoreObject, Task, UpdateStatus, make_revision_key
from swarm.model.specs import FileReference, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, UpdateState
from swarm.model.store.references import find_missing_references
from swarm.model.store.store import Store

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG


def apply(store: Store, *changes: Change) -> TransactionRefusal | None:
    (result,), _ = store.apply([changes], store.version + 1)
    return result


def make_spec(name: str, *numbers: int) -> ServiceSpec:
    """Build the spec of a service whose tasks use these versions of the secret `key`."""
    uses = tuple(FileReference(SECRET, "key", number, target=f"k{number}") for number in numbers)
    return ServiceSpec(name, TaskSpec(ProcessSpec(("true",)), files=uses))


def build_update_transaction(store: Store, id: str, new: ServiceSpec, state: UpdateState | None = None) -> Transaction:
    service = store.service(id)
    assert service is not None
    status = None if state is None else UpdateStatus(state)
    after = evolve(service, spec=new, revision=service.revision + 1, previous=service.revision, update_status=status)
    return Update(after), Create(Revision(id, after.revision, new))


@pytest.fixture
def store() -> Store:
    """Return a store with three versions of the secret `key`. The service `web` uses the second."""
    store = Store()
    assert apply(store, *(Create(ClusterFile(SECRET, "key", number, b"%d" % number)) for number in (1, 2, 3))) is None
    web = make_spec("web", 2)
    assert apply(store, Create(Service("s", web)), Create(Revision("s", 1, web))) is None
    return store


def test_names_are_case_insensitive_and_separate_for_secrets_and_configs(store: Store) -> None:
    assert [file.number for file in store.files.get_versions(SECRET, "KEY")] == [1, 2, 3]
    assert store.files.get_latest(SECRET, "Key").data == b"3"
    assert store.files.get_latest(CONFIG, "key") is None
    assert apply(store, Create(ClusterFile(CONFIG, "key", 1, b"x"))) is None
    assert apply(store, Create(ClusterFile(SECRET, "KEY", 3, b"x"))).code == RefusalCode.EXISTS


def test_version_is_immutable(store: Store) -> None:
    file = store.files.get_latest(SECRET, "key")
    refusal = apply(store, Update(evolve(file, data=b"other")))
    assert refusal.code == RefusalCode.IMMUTABLE and "create the next version" in refusal.text


def test_service_can_only_refer_to_existing_versions(store: Store) -> None:
    refusal = apply(store, *build_update_transaction(store, "s", make_spec("web", 3, 4)))
    assert refusal.code == RefusalCode.NOT_FOUND
    assert refusal.text == "version 4 of secret key does not exist, but service web needs it"
    four = Create(ClusterFile(SECRET, "key", 4, b"4"))
    assert apply(store, four, *build_update_transaction(store, "s", make_spec("web", 3, 4))) is None, (
        "one group may bring both"
    )


def test_new_version_is_rejected_if_a_consumer_appeared_concurrently(store: Store) -> None:
    """The new consumer would otherwise keep using the replaced version."""
    seen, late = store.version, make_spec("late", 3)
    assert apply(store, Create(Service("l", late)), Create(Revision("l", 1, late))) is None
    four = ClusterFile(SECRET, "Key", 4, b"4", version=seen)
    refusal = apply(store, Create(four))
    assert refusal.code == RefusalCode.OUT_OF_DATE and "l.1" in refusal.text
    assert apply(store, Create(evolve(four, kind=CONFIG))) is None, "a config is another file"
    assert apply(store, Create(evolve(four, version=store.version))) is None


def test_only_unused_versions_can_be_deleted(store: Store) -> None:
    refusal = apply(store, Delete(Kind.FILE, "secret/key.2"))
    assert (refusal.code, refusal.text) == (RefusalCode.IN_USE, "version 2 of secret key is used by service web")
    assert apply(store, Delete(Kind.FILE, "secret/key.1"), Delete(Kind.FILE, "secret/key.3")) is None
    assert [file.number for file in store.files.get_versions(SECRET, "key")] == [2]


@pytest.mark.parametrize(
    ("state", "needed"),
    [
        (UpdateState.UPDATING, True),
        (UpdateState.PAUSED, True),
        (UpdateState.COMPLETED, False),
        (UpdateState.ROLLBACK_STARTED, False),
        (UpdateState.ROLLBACK_PAUSED, False),
        (UpdateState.ROLLBACK_COMPLETED, False),
    ],
)
def test_rollback_target_version_is_protected_until_the_update_ends(
    store: Store, state: UpdateState, needed: bool
) -> None:
    assert apply(store, *build_update_transaction(store, "s", make_spec("web", 3), state)) is None
    refusal = apply(store, Delete(Kind.FILE, "secret/key.2"))
    if needed:
        assert refusal.text == "version 2 of secret key is used by service web until the service's update finishes"
    else:
        assert refusal is None
        assert [it.text for it in find_missing_references(store, store.revision("s", 1).spec)] == [
            "version 2 of secret key"
        ]
        assert not find_missing_references(store, store.service("s").spec)


def test_transaction_must_delete_a_service_before_its_secret(store: Store) -> None:
    service, secret = Delete(Kind.SERVICE, "s"), Delete(Kind.FILE, "secret/key.2")
    assert apply(store, secret, service).code == RefusalCode.IN_USE
    assert apply(store, service, secret) is None


def test_revision_deleted_in_the_same_transaction_does_not_protect_its_files(store: Store) -> None:
    assert apply(store, Delete(Kind.REVISION, make_revision_key("s", 1)), Delete(Kind.FILE, "secret/key.2")) is None


def test_revision_created_in_the_same_transaction_protects_its_files(store: Store) -> None:
    refusal = apply(
        store, *build_update_transaction(store, "s", make_spec("web", 3)), Delete(Kind.FILE, "secret/key.3")
    )
    assert refusal.code == RefusalCode.IN_USE


def test_tasks_of_a_removed_service_do_not_protect_files(store: Store) -> None:
    assert apply(store, Create(Task("t", "s", 1, 1))) is None
    assert apply(store, Delete(Kind.SERVICE, "s")) is None
    assert store.revision("s", 1) is not None
    assert apply(store, Delete(Kind.FILE, "secret/key.2")) is None


def test_version_number_is_not_reused_while_a_revision_refers_to_it(store: Store) -> None:
    """Otherwise a rollback would start tasks with content that the revision never had."""
    assert store.files.compute_next_number(SECRET, "key") == 4
    assert store.files.compute_next_number(SECRET, "other") == 1
    assert apply(store, *build_update_transaction(store, "s", make_spec("web"))) is None
    assert apply(store, *(Delete(Kind.FILE, f"secret/key.{number}") for number in (1, 2, 3))) is None
    assert store.files.get_latest(SECRET, "key") is None
    assert store.files.compute_next_number(SECRET, "KEY") == 3
    assert apply(store, Delete(Kind.REVISION, make_revision_key("s", 1))) is None
    assert store.files.compute_next_number(SECRET, "key") == 1, "nobody remembers it"


def test_secret_data_never_appears_in_a_repr(store: Store) -> None:
    file = ClusterFile(SECRET, "key", 1, b"hunter2")
    assert "hunter2" not in repr([file, Create(file), Event(Kind.FILE, None, file)])


def test_restore_includes_files_and_emits_events_for_differences(store: Store) -> None:
    old = Store()
    old.restore(store.dump(), store.version)
    assert apply(store, Delete(Kind.FILE, "secret/key.1"), Create(ClusterFile(CONFIG, "conf", 1, b"x"))) is None
    gone: StoreObject = old.files.get_versions(SECRET, "key")[0]
    events = old.restore(store.dump(), store.version)
    assert events == [Event(Kind.FILE, gone, None), Event(Kind.FILE, None, store.files.get_latest(CONFIG, "conf"))]
    assert list(old.files.all()) == list(store.files.all())
    assert apply(old, Delete(Kind.FILE, "secret/key.2")).code == RefusalCode.IN_USE, "what needs it is known again"
