"""Tests the lifecycle of a route's `auth` secret: pinning, rotation, removal and permissions."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Delete, Kind
from swarm.model.ids import NodeId
from swarm.model.ingress.login_files import warn_about_logins
from swarm.model.states import FileKind, UpdateState
from swarm.plan.ingress.logins import LOGINS_MAX, hash_login, hash_logins
from swarm.plan.requests import secrets
from swarm.plan.requests.secrets import build_update_reply, remove_files, update_file
from swarm.plan.requests.services import check_spec
from swarm.wire.messages.secrets import UpdateFile
from tests.plan.ingress.admission_world import ANNA, BOB, ROLLS_BACK, RouteWorld, expect_refusal

ROUTE = "a.test:80,auth=shop_logins"


@pytest.fixture
def world() -> RouteWorld:
    world = RouteWorld()
    world.put_secret("shop_logins", b"ann:one\nbob:two\n")
    world.converge("shop_web", ROUTE)
    return world


def test_only_complete_lines_are_logins() -> None:
    assert hash_logins(b"# note: x\nann:a:b\r\n:\nbob:\n:pw\n\n") == (hash_login(b"ann:a:b"),)


def test_new_version_reaches_the_route_and_replaces_no_task(world: RouteWorld) -> None:
    tasks = world.running_ids()
    world.put_secret("shop_logins", b"ann:three", by=ANNA)
    world.pass_time(60)
    assert world.get_site("a.test").logins == (hash_login(b"ann:three"),)
    assert world.running_ids() == tasks
    world.roll_back("shop_web")
    assert world.get_site("a.test").logins == (hash_login(b"ann:three"),)


def test_automatic_rollback_does_not_restore_a_revoked_login(world: RouteWorld) -> None:
    world.broken.add("app:2")
    world.put("shop_web", ROUTE, image="app:2", update=ROLLS_BACK)
    world.put_secret("shop_logins", b"ann:one")
    world.pass_time(60)
    assert (world.images("web"), world.get_site("a.test").logins) == (["app:1"], (hash_login(b"ann:one"),))


def test_new_logins_do_not_resume_a_paused_update(world: RouteWorld) -> None:
    world.broken.add("app:2")
    world.converge("shop_web", ROUTE, image="app:2")
    request = UpdateFile(FileKind.SECRET, "shop_logins", b"ann:one")
    for _ in range(2):
        changes = update_file(world.store, request, NodeId("a"), world.now)
        world.commit(*changes)
        assert build_update_reply(world.store, request, changes).services == ()
        assert world.update_state("shop_web") is UpdateState.PAUSED


def test_route_that_races_with_a_rotation_does_not_keep_the_old_logins(world: RouteWorld) -> None:
    rotation = update_file(world.store, UpdateFile(FileKind.SECRET, "shop_logins", b"ann:new"), NodeId("a"), world.now)
    world.put("shop_api", "b.test:80,auth=shop_logins")
    assert not world.is_accepted(rotation)


def test_secret_in_use_is_neither_removed_nor_pruned(world: RouteWorld) -> None:
    refusal = expect_refusal(remove_files, world.store, FileKind.SECRET, ["shop_logins"])
    assert refusal == "secret shop_logins has the logins for a route of service shop_web"
    assert not world.is_accepted((Delete(Kind.FILE, "secret/shop_logins.1"),))
    world.put_secret("shop_logins", b"ann:three")
    world.pass_time(600)
    assert world.secrets("shop_logins") == [1, 2]
    world.put("shop_web", "a.test:80")
    world.commit(*remove_files(world.store, FileKind.SECRET, ["shop_logins"]))
    assert "needs secret shop_logins" in expect_refusal(world.roll_back, "shop_web")
    world.put_secret("shop_logins", b"eve:four")
    assert "needs version 2 of secret shop_logins" in expect_refusal(world.roll_back, "shop_web")


@pytest.mark.parametrize(
    ("data", "fields", "problem"),
    [
        (b"hunter2", {}, "no line of the form user:password"),
        (b"ann:$apr1$abcdefgh$0123456789012345678901", {}, "password hashes"),
        (b"".join(b"u%d:x\n" % number for number in range(LOGINS_MAX + 1)), {}, "the limit is"),
        (b"ann:one", {"template": "golang"}, "template"),
        (b"", {"driver": "vault"}, "driver vault"),
    ],
    ids=["no login", "htpasswd", "too many", "template", "driver"],
)
def test_unusable_secret_is_refused(world: RouteWorld, data: bytes, fields: dict[str, Any], problem: str) -> None:
    world.put_secret("other", data, **fields)
    assert problem in world.refuse("api", "b.test:80,auth=other")
    if not fields:
        assert problem in expect_refusal(world.put_secret, "shop_logins", data)


def test_deployer_needs_the_secret_and_every_service_that_it_protects(world: RouteWorld) -> None:
    assert "bob may not use" in world.refuse("blog_web", "b.test:80,auth=shop_logins", by=BOB)
    world.put("blog_web", "b.test:80,auth=shop_logins")
    assert "belongs to another stack" in expect_refusal(world.put_secret, "shop_logins", b"ann:mine", by=ANNA)


def test_client_needs_a_login_that_every_secret_of_the_host_has(world: RouteWorld) -> None:
    world.put_secret("shop_more", b"bob:two\neve:three")
    world.put("shop_api", "a.test/api:80,auth=shop_more")
    assert world.get_site("a.test").logins == (hash_login(b"bob:two"),)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_encoding_and_line_endings_change_no_login(encoding: str, newline: str) -> None:
    data = "ann:één\n# note: x\nbob:two\n".replace("\n", newline).encode(encoding)
    assert set(hash_logins(data)) == {hash_login("ann:één".encode()), hash_login(b"bob:two")}
    assert not list(warn_about_logins("s", data))


@given(st.binary())
def test_any_bytes_are_read_without_an_error(data: bytes) -> None:
    for prefix in (b"", b"\xff\xfe", b"\xef\xbb\xbf"):
        hash_logins(prefix + data)
        list(warn_about_logins("s", prefix + data))


HASH = "abcdefgh$0123456789012345678901"
NEWLY_REFUSED = [
    *(
        f"ann:{prefix}{HASH}".encode()
        for prefix in ("$$apr1$$", "$$2y$$05$$", "\\$2y\\$", "$y$", "$argon2id$", "{SSHA}")
    ),
    f"ann:$apr1${HASH} ".encode(),
    f'ann: "$2b${HASH}"'.encode(),
    f"ann:$apr1${HASH}".encode("utf-16"),
    "ann:one".encode("utf-16-le"),
]


@pytest.mark.parametrize("data", NEWLY_REFUSED)
def test_disguised_hash_is_refused_unless_an_earlier_release_accepted_it(
    world: RouteWorld, data: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "cannot protect" in expect_refusal(world.put_secret, "shop_logins", data)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(secrets, "check_login_secret", lambda *_, **__: None)
        world.put_secret("shop_logins", data)
    world.converge("shop_web", ROUTE, image="app:2")
    world.roll_back("shop_web")
    assert "cannot protect" in world.refuse("api", "b.test:80,auth=shop_logins")


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        (b"eve:hunter2 ", "a space"),
        (b"eve: hunter2", "a space"),
        (b"  eve:hunter2", "a space"),
        ("eve:hunter2\xa0".encode(), "a space"),
        (b"eve:hunter2 # intern", "not a comment"),
        (b'eve:"hunter2"', "quotes"),
        (b"eve:hunter2\xe9", "not UTF-8"),
        (b"eve=hunter2", "ignored"),
    ],
)
def test_doubtful_line_keeps_its_meaning_and_is_reported(world: RouteWorld, line: bytes, warning: str) -> None:
    world.put_secret("shop_logins", b"ann:a phrase#1\n" + line)
    world.pass_time(60)
    assert (hash_login(line) in world.get_site("a.test").logins) == (b":" in line)
    spec = world.store.get_service_by_name("shop_web").spec
    (text,) = [it for it in check_spec(world.store, spec, spec, check_templates=lambda *_: None) if "logins" in it]
    assert text.startswith("secret shop_logins, line 2: ") and warning in text and "hunter2" not in text
