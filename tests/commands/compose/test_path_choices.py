"""What project paths become, over a series of deploys from different checkouts."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from posixpath import join, normpath, relpath

import pytest
from attrs import define, evolve, field
from hypothesis import assume, given
from hypothesis import strategies as st

from swarm.commands.compose.path_choices import (
    BindChoice,
    Choice,
    ClusterFacts,
    FilesChoice,
    Refusal,
    VolumeChoice,
    choose_paths,
    find_stored_volumes,
)
from swarm.commands.compose.path_mounts import add_records, apply_choices
from swarm.commands.compose.path_records import find_records
from swarm.commands.compose.path_report import build_report
from swarm.commands.compose.project_paths import ProjectPath, find_subpath, get_mounts
from swarm.commands.compose.service import validate_spec
from swarm.commands.compose.shipping import ship_source
from swarm.commands.compose.stack import ComposeFile, read_stack
from swarm.model.ids import NodeId
from swarm.model.path_records import list_current_records
from swarm.model.reports.host_checks import PathLocation
from swarm.model.shipped_files import Entry, EntryKind
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import CopyCheck, PathCopy, PathKind, PathRecord
from swarm.model.volumes.project_paths import get_project_path
from swarm.plan.stacks.path_records import rank_records
from swarm.ports.storage.local_sources import LocalSource, SourceKind

MISSING, EMPTY, FILE, DIRECTORY = SourceKind.MISSING, SourceKind.EMPTY, SourceKind.FILE, SourceKind.DIRECTORY
DATABASE, TOO_LARGE = SourceKind.DATABASE, SourceKind.TOO_LARGE


@define
class Cluster:
    """A cluster that applies every deploy without refusals at once, with `--prune`."""

    may_bind: bool = False
    host_paths: Collection[str] = ()
    facts: ClusterFacts = field(factory=ClusterFacts)
    warnings: tuple[str, ...] = ()
    """The warnings of the last deploy that was applied."""
    keeps_records: bool = True
    copy_check: CopyCheck = field(factory=lambda: CopyCheck(NodeId("id"), "w"))
    is_confirmed: bool = False
    _records: tuple[PathRecord, ...] = ()

    def deploy(
        self, keys: Collection[str], local: Mapping[str, SourceKind] = {}, more: str = "", checkout: str = "/anna/shop"
    ) -> dict[str, Choice]:
        """Deploy a file in which each path has a service of its own, which mounts it at /m."""
        services = [f"s{key.encode().hex()}: {{image: x, volumes: ['{key}:/m']}}" for key in keys]
        return self.deploy_text(f"services: {{{', '.join(services)}}}\n{more}", local, checkout)

    def deploy_text(
        self, text: str, local: Mapping[str, SourceKind] = {}, checkout: str = "/anna/shop"
    ) -> dict[str, Choice]:
        def examine(path: ProjectPath, left_out: Collection[str]) -> LocalSource:
            if any(kind is FILE and find_subpath(key, path.key) for key, kind in local.items()):
                return LocalSource(SourceKind.UNUSABLE, "cannot be read")
            below = [
                (subpath, kind)
                for key, kind in local.items()
                if (subpath := find_subpath(path.key, key)) is not None
                if all(find_subpath(other, subpath) is None for other in left_out)
            ]
            order = [MISSING, EMPTY, FILE, DIRECTORY, TOO_LARGE, DATABASE]
            kinds = [DIRECTORY if subpath and kind is FILE else kind for subpath, kind in below]
            kind = FILE if local.get(path.key) is FILE else max(kinds, key=order.index, default=MISSING)
            entry = Entry(b"", EntryKind.FILE if kind is FILE else EntryKind.DIRECTORY, 0o755, b"x" * (kind is FILE))
            return LocalSource(kind, "is unsuitable", (entry,))

        def locate(path: str) -> PathLocation | None:
            unknown = ("old",) * self.facts.has_older_nodes
            return PathLocation(path, ("w",) * (path in self.host_paths), unknown) if self.may_bind else None

        stack = read_stack("shop", [ComposeFile("c", text, checkout)], {"HOME": checkout + "-home"}, lambda _: b"")
        choices = choose_paths(
            stack, self.facts, examine, locate, lambda *_: self.copy_check, is_confirmed=self.is_confirmed
        )
        if not any(isinstance(choice, Refusal) for choice in choices.values()):
            shipments = {
                key: ship_source(it.source, "shop", it.name)
                for key, it in choices.items()
                if isinstance(it, FilesChoice)
            }
            contents = {path.key: examine(path, ()) for path in stack.paths}
            self.warnings = build_report(stack, self.facts, choices, shipments, contents, locate).warnings
            stack = add_records(stack, choices, find_records(stack, self.facts))
            stack = apply_choices(stack, choices, shipments, find_stored_volumes(stack, self.facts))
            assert not [problem for spec in stack.services for problem in validate_spec(spec)]
            mounts = [mount for spec in stack.services for mount in get_mounts(spec) if mount.labels]
            volumes = {mount.source: "" for mount in mounts} | dict(self.facts.volumes)
            volumes |= {mount.source: key for mount in mounts if (key := get_project_path(mount))}
            files = {file.name: "swarm.shipped" in file.labels for file in stack.files}
            for specs in (self.facts.services, stack.services) if self.keeps_records else ():
                self._records = rank_records(self._records, stack.path_records, specs)
            records = tuple(list_current_records(self._records))
            self.facts = evolve(self.facts, services=stack.services, volumes=volumes, files=files, records=records)
        return choices

    def fill(self, volume: str) -> None:
        """Put data into a volume, as an import or a task would."""
        self.facts = evolve(
            self.facts, volumes={volume: "", **self.facts.volumes}, filled_volumes=self.facts.filled_volumes | {volume}
        )

    def remove_stack(self) -> None:
        self.facts = evolve(self.facts, services=(), files={})

    def resolve(self, key: str, subpath: str = "") -> tuple[str, str]:
        """Return the source and the path in it that the service of `key` sees at a path below its mount."""
        (spec,) = [it for it in self.facts.services if it.name == f"shop_s{key.encode().hex()}"]
        return resolve_in_container(spec, normpath(join("/m", subpath)))


def resolve_in_container(spec: ServiceSpec, path: str) -> tuple[str, str]:
    mounts = [mount for mount in get_mounts(spec) if find_subpath(mount.target, path) is not None]
    mount = max(mounts, key=lambda mount: len(mount.target))
    return mount.source, normpath(join(mount.subpath, relpath(path, mount.target)))


# --- examples ------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        (MISSING, VolumeChoice),
        (EMPTY, VolumeChoice),
        (FILE, FilesChoice),
        (DIRECTORY, FilesChoice),
        (DATABASE, Refusal),
        (TOO_LARGE, Refusal),
        (SourceKind.UNUSABLE, Refusal),
    ],
)
def test_content_decides_unless_a_bind_mount_works(kind: SourceKind, expected: type) -> None:
    stack = read_stack(
        "shop", [ComposeFile("c", "services: {a: {image: x, volumes: ['./d:/d']}}", "/p")], {}, lambda _: b""
    )
    for location, result in (
        (None, expected),
        (PathLocation("/p/d"), expected),
        (PathLocation("/p/d", ("w",)), BindChoice),
    ):
        choices = choose_paths(stack, ClusterFacts(), lambda *_: LocalSource(kind), {"/p/d": location}.get)
        assert type(choices["./d"]) is result


def test_bind_mount_stays_with_create_host_path_or_an_older_node() -> None:
    text = "services: {a: {image: x, volumes: [{type: bind, source: ./d, target: /d, bind: {create_host_path: true}}]}}"
    assert Cluster(may_bind=True).deploy_text(text) == {"./d": BindChoice("/anna/shop/d")}
    assert Cluster().deploy_text(text) == {"./d": VolumeChoice("shop_d", "./d")}
    assert Cluster(True, facts=ClusterFacts(has_older_nodes=True)).deploy(["./d"]) == {
        "./d": BindChoice("/anna/shop/d")
    }


@pytest.mark.parametrize("was_recorded", [True, False])
@pytest.mark.parametrize("may_bind", [True, False])
@pytest.mark.parametrize("service_and_target", [("db", "/d"), ("renamed", "/d"), ("db", "/moved")])
@pytest.mark.parametrize(("kind", "is_on_node"), [(MISSING, False), (EMPTY, True), (DIRECTORY, False)])
def test_deployed_bind_mount_keeps_its_source_in_another_checkout(
    was_recorded: bool, may_bind: bool, service_and_target: tuple[str, str], kind: SourceKind, is_on_node: bool
) -> None:
    text = "services: {%s: {image: x, volumes: ['./data:%s', './old/data:/old']}}"
    cluster = Cluster(True, ["/anna/shop/data", "/anna/shop/old/data"], keeps_records=was_recorded)
    before = cluster.deploy_text(text % ("db", "/d"))
    cluster.may_bind, cluster.host_paths = may_bind, ["/ci/data"] * is_on_node
    assert cluster.deploy_text(text % service_and_target, {"./data": kind}, "/ci") == before


def test_unrelated_host_path_with_the_same_ending_is_not_taken_over() -> None:
    for old, service in (("/var/log", "a"), ("/srv/log", "b")):
        cluster = Cluster(may_bind=True)
        cluster.deploy_text(f"services: {{{service}: {{image: x, volumes: ['{old}:/host']}}}}")
        choices = cluster.deploy_text("services: {a: {image: x, volumes: ['./log:/log']}}")
        assert choices == {"./log": VolumeChoice("shop_log", "./log")}


def mount_in_services(*mounts: str) -> str:
    """Return a file with one service for each argument, which lists that service's mounts."""
    return "services: {%s}\n" % ", ".join(f"s{n}: {{image: x, volumes: [{it}]}}" for n, it in enumerate(mounts))  # noqa: UP031


@pytest.mark.parametrize("was_recorded", [True, False])
@pytest.mark.parametrize(
    ("mounts", "expected"),
    [
        (["'./site:/m:ro'"], "/2/site"),
        (["'./site:/m'"], "/1/site"),
        (["'./site:/m:ro'", "'./site:/m'"], "/1/site"),
        (["'./site:/m:ro', './site/uploads:/m/uploads'"], "/2/site"),
        (["'./site:/m:ro'", "'./site/uploads:/u'"], "/1/site"),
    ],
)
def test_bind_mount_follows_a_checkout_only_if_it_holds_no_data(
    was_recorded: bool, mounts: list[str], expected: str
) -> None:
    cluster = Cluster(True, ["/1/site", "/2/site", "/1/site/uploads", "/2/site/uploads"], keeps_records=was_recorded)
    text, local = mount_in_services(*mounts), {"./site": DIRECTORY, "./site/uploads": DIRECTORY}
    cluster.deploy_text(text, local, "/1")
    choices = cluster.deploy_text(text, local, "/2")
    assert choices["./site"] == BindChoice(expected)
    assert choices.get("./site/uploads") in (None, BindChoice("/1/site/uploads"))
    assert any("does not use the files in /2/site," in it for it in cluster.warnings) == (expected == "/1/site")


@pytest.mark.parametrize("is_removed", [True, False])
def test_written_bind_mount_stays_even_if_it_is_only_read_for_a_while(is_removed: bool) -> None:
    cluster, local = Cluster(True, ["/1/db", "/2/db"]), {"./db": DIRECTORY}
    for mode, checkout in (("rw", "/1"), ("ro", "/1"), ("ro", "/2"), ("rw", "/2")):
        assert cluster.deploy_text(mount_in_services(f"'./db:/m:{mode}'"), local, checkout) == {
            "./db": BindChoice("/1/db")
        }
        if is_removed:
            cluster.remove_stack()
    cluster.host_paths = ["/2/db"]
    assert cluster.deploy(["./db"], local, checkout="/2") == {"./db": BindChoice("/2/db")}


def test_removed_stack_keeps_its_shipped_paths_and_its_data() -> None:
    cluster, local = Cluster(True, ["/anna/shop/db"]), {"./conf": DIRECTORY}
    first = cluster.deploy(["./conf", "./db"], local)
    cluster.remove_stack()
    cluster.may_bind = False
    assert "which you may not mount" in cluster.deploy(["./conf", "./db"], local)["./db"].reason
    cluster.may_bind, cluster.host_paths = True, ["/anna/shop/db", "/ci/db", "/ci/conf"]
    assert cluster.deploy(["./conf", "./db"], local, checkout="/ci") == first


def test_directory_of_a_removed_service_counts_only_for_a_path_without_a_record_or_volume() -> None:
    left, copied = PathRecord("/m", PathKind.BIND, "/1/db"), PathRecord("./db", PathKind.VOLUME, "shop_db", "./db")
    for facts, expected in (
        (ClusterFacts(records=(left,)), BindChoice("/1/db")),
        (ClusterFacts(records=(evolve(left, key="/other"),)), VolumeChoice("shop_db", "./db")),
        (ClusterFacts(records=(copied, left)), VolumeChoice("shop_db", "./db")),
        (ClusterFacts(records=(left,), volumes={"shop_db": "./db"}), VolumeChoice("shop_db", "./db")),
    ):
        assert Cluster(True, ["/1/db"], facts).deploy(["./db"], checkout="/2") == {"./db": expected}


def test_unreadable_directory_is_imported_as_root() -> None:
    text = "services: {a: {image: x, volumes: ['./d:/d']}}"
    stack = read_stack("shop", [ComposeFile("c", text, "/p")], {}, lambda _: b"")
    source = LocalSource(SourceKind.UNUSABLE, "cannot be read", is_denied=True)
    refusal = choose_paths(stack, ClusterFacts(), lambda *_: source, lambda _: None)["./d"]
    assert isinstance(refusal, Refusal) and "`sudo tar -C /p/d -c . | swarm volume import shop_d`" in refusal.remedy


def test_imported_volume_ends_a_refusal() -> None:
    cluster = Cluster()
    assert (
        "`tar -C /anna/shop/db -c . | swarm volume import shop_db`"
        in cluster.deploy(["./db"], {"./db": DATABASE})["./db"].remedy
    )
    cluster.fill("shop_db")
    assert cluster.deploy(["./db"], {"./db": DATABASE}) == {"./db": VolumeChoice("shop_db", "./db")}


@pytest.mark.parametrize(
    ("kind", "expected"),
    [(EMPTY, VolumeChoice), (FILE, BindChoice), (MISSING, Refusal), (DIRECTORY, Refusal), (DATABASE, Refusal)],
)
def test_imported_volume_is_not_passed_over_for_a_directory_on_a_node(kind: SourceKind, expected: type) -> None:
    cluster = Cluster(True, ["/anna/shop/db"])
    cluster.fill("shop_db")
    assert type(cluster.deploy(["./db"], {"./db": kind})["./db"]) is expected
    if expected is Refusal:
        choice = cluster.deploy(["./db"], {"./db": kind}, "x-paths: {./db: volume}")["./db"]
        assert choice == VolumeChoice("shop_db", "./db") and choice.copy is None


@pytest.mark.parametrize(
    ("mounts", "is_filled", "expected"),
    [
        (["'./dist:/m:ro'"], False, FilesChoice),
        (["'./dist:/m:ro'", "'./dist/js:/m:ro'"], False, FilesChoice),
        (["'./dist:/m:ro'"], True, VolumeChoice),
        (["'./dist:/m:ro'", "'./dist:/m'"], False, VolumeChoice),
        (["'./dist:/m:ro'", "'./dist/js:/m'"], False, VolumeChoice),
    ],
)
def test_directory_that_is_only_read_is_shipped_once_it_has_content(
    mounts: list[str], is_filled: bool, expected: type
) -> None:
    cluster, text = Cluster(), mount_in_services(*mounts)
    cluster.deploy_text(text)
    if is_filled:
        cluster.fill("shop_dist")
    choices = cluster.deploy_text(text, {"./dist": DIRECTORY, "./dist/js": DIRECTORY})
    assert {type(choice) for choice in choices.values()} == {expected}


@pytest.mark.parametrize("was_recorded", [True, False])
@pytest.mark.parametrize(
    ("setting", "volume"),
    [
        ("volume", "shop_db"),
        ("{x-backup: {to: offsite}}", "shop_db"),
        ("{x-copies: {count: 1}}", "shop_db"),
        ("{name: pg}", "pg"),
    ],
)
def test_bind_mount_is_copied_into_its_volume_with_the_paths_in_it(
    was_recorded: bool, setting: str, volume: str
) -> None:
    cluster, keys = Cluster(True, ["/1/db", "/1/db/wal"], keeps_records=was_recorded), ["./db", "./db/wal"]
    cluster.deploy(keys, checkout="/1")
    cluster.fill("shop_db")
    choices = cluster.deploy(keys, more=f"x-paths: {{./db: {setting}}}", checkout="/laptop")
    assert choices["./db"].copy == PathCopy(volume, "/1/db", NodeId("id"), "w")
    assert choices["./db/wal"] == VolumeChoice(volume, "./db", "wal") and choices["./db/wal"].origin == "/1/db/wal"
    again = cluster.deploy(keys, checkout="/1")
    assert again == choices and again["./db"].copy is None


def test_path_that_has_left_the_file_follows_the_copy_of_its_parent() -> None:
    cluster = Cluster(True, ["/anna/shop/db", "/anna/shop/db/wal"])
    cluster.deploy(["./db", "./db/wal"])
    stack = read_stack("shop", [ComposeFile("c", mount_in_services("'./db:/m'"), "/anna/shop")], {}, lambda _: b"")
    choices = {"./db": VolumeChoice("shop_db", "./db", origin="/anna/shop/db")}
    record = add_records(stack, choices, find_records(stack, cluster.facts)).path_records[1]
    assert (record.key, record.source, record.subpath, record.origin) == (
        "./db/wal",
        "shop_db",
        "wal",
        "/anna/shop/db/wal",
    )


@pytest.mark.parametrize("is_permanent", [True, False])
def test_impossible_copy_needs_a_confirmation_and_a_postponed_one_is_refused(is_permanent: bool) -> None:
    cluster, setting = Cluster(True, ["/anna/shop/db"]), "x-paths: {./db: volume}"
    cluster.deploy(["./db"])
    cluster.copy_check = CopyCheck(obstacle="no", is_permanent=is_permanent)
    assert ("--yes" in cluster.deploy(["./db"], more=setting)["./db"].remedy) == is_permanent
    cluster.is_confirmed = True
    choice = cluster.deploy(["./db"], more=setting)["./db"]
    assert (choice.copy, choice.origin) == (None, "") if is_permanent else isinstance(choice, Refusal)


def test_named_volume_with_data_is_neither_replaced_nor_used_unasked() -> None:
    cluster, setting = Cluster(True, ["/anna/shop/db"]), "x-paths: {./db: {name: restored}}"
    cluster.deploy(["./db"])
    cluster.fill("restored")
    assert isinstance(cluster.deploy(["./db"], more=setting)["./db"], Refusal)
    cluster.is_confirmed = True
    choice = cluster.deploy(["./db"], more=setting)["./db"]
    assert choice == VolumeChoice("restored", "./db") and choice.copy is None


@pytest.mark.parametrize("kind", ["bind", "files"])
def test_volume_with_data_is_not_left_unasked(kind: str) -> None:
    cluster, arguments = Cluster(True), (["./db"], {"./db": DIRECTORY}, f"x-paths: {{./db: {kind}}}")
    cluster.deploy(["./db"])
    cluster.fill("shop_db")
    assert isinstance(cluster.deploy(*arguments)["./db"], Refusal)
    cluster.is_confirmed = True
    assert isinstance(cluster.deploy(*arguments)["./db"], BindChoice | FilesChoice)


@pytest.mark.parametrize("kind", [MISSING, EMPTY])
def test_shipped_path_without_content_is_refused_until_the_file_decides(kind: SourceKind) -> None:
    cluster = Cluster()
    cluster.deploy(["./conf"], {"./conf": DIRECTORY})
    assert isinstance(cluster.deploy(["./conf"], {"./conf": kind})["./conf"], Refusal)
    assert isinstance(cluster.deploy(["./conf"], {"./conf": kind}, "x-paths: {./conf: volume}")["./conf"], VolumeChoice)


def test_file_that_was_missing_is_shipped_once_it_exists() -> None:
    cluster = Cluster()
    cluster.deploy(["./nginx.conf"])
    assert isinstance(cluster.deploy(["./nginx.conf"], {"./nginx.conf": FILE})["./nginx.conf"], FilesChoice)


def test_file_cannot_be_made_a_volume() -> None:
    assert isinstance(Cluster().deploy(["./a"], {"./a": FILE}, "x-paths: {./a: volume}")["./a"], Refusal)


def test_declared_volume_and_path_of_the_same_name_stay_apart() -> None:
    cluster = Cluster()
    first = cluster.deploy(["./data"], more="volumes: {data: }")
    assert first != {"./data": VolumeChoice("shop_data", "./data")}
    cluster.remove_stack()
    assert cluster.deploy(["./data"]) == first

    cluster = Cluster()
    cluster.deploy(["./data"])
    cluster.remove_stack()
    assert isinstance(cluster.deploy(["./data"], more="volumes: {data: }")["./data"], Refusal)
    shared = cluster.deploy(["./data"], more="volumes: {data: }\nx-paths: {./data: {name: shop_data}}")
    assert shared == {"./data": VolumeChoice("shop_data", "./data")}


def test_volume_that_was_declared_by_name_returns_to_its_path_unless_it_is_still_declared() -> None:
    by_name = "services: {db: {image: x, volumes: ['data:/m']}}\nvolumes: {data: }"
    cluster = Cluster(may_bind=True)
    first = cluster.deploy(["./data"])
    cluster.deploy_text(by_name)
    cluster.host_paths = ["/anna/shop/data"]
    assert cluster.deploy(["./data"], {"./data": DATABASE}) == first

    cluster.host_paths = []
    cluster.deploy_text(by_name)
    choice = cluster.deploy(["./data"], more="volumes: {data: }")["./data"]
    assert isinstance(choice, VolumeChoice) and choice.volume != "shop_data"


@pytest.mark.parametrize("local", [MISSING, DIRECTORY, DATABASE])
@pytest.mark.parametrize("first_host_paths", [[], ["/anna/shop/data", "/anna/shop/data/pg"]])
def test_path_returns_to_its_data_after_a_similar_host_path(local: SourceKind, first_host_paths: list[str]) -> None:
    cluster, keys = Cluster(True, first_host_paths), ["./data", "./data/pg"]
    first = cluster.deploy(keys)
    cluster.deploy(["/srv/data", "/srv/data/pg"])
    cluster.host_paths = ["/srv/data", "/srv/data/pg", "/anna/shop/data", "/anna/shop/data/pg"]
    assert cluster.deploy(keys, {"./data": local}) == first


def test_bind_mount_does_not_return_to_its_former_volume_from_another_checkout() -> None:
    cluster = Cluster(True, is_confirmed=True)
    cluster.deploy(["./data"])
    cluster.fill("shop_data")
    cluster.host_paths = ["/anna/shop/data"]
    bound = cluster.deploy(["./data"], more="x-paths: {./data: bind}")
    assert not cluster.warnings
    assert cluster.deploy(["./data"], checkout="/ci/shop") == bound and "volume shop_data" in cluster.warnings[0]


def test_declared_config_and_path_of_the_same_name_stay_apart() -> None:
    cluster = Cluster()
    cluster.deploy(["./conf"], {"./conf": FILE}, "configs: {conf: {content: x}}")
    assert len(cluster.facts.files) == 2


def test_home_directory_is_shipped_only_on_request() -> None:
    assert isinstance(Cluster().deploy(["~"], {"~": DIRECTORY})["~"], Refusal)
    assert isinstance(Cluster().deploy(["~"], {"~": DIRECTORY}, "x-paths: {'~': files}")["~"], FilesChoice)


def test_missing_path_in_a_bind_mount_is_created_there() -> None:
    cluster = Cluster(True, ["/anna/shop/data"])
    for checkout in ("/anna/shop", "/ci"):
        choices = cluster.deploy(["./data", "./data/media"], checkout=checkout)
        assert choices["./data/media"] == BindChoice("/anna/shop/data/media", creates_source=True)


def test_nested_paths_need_no_subpath_unless_the_outer_one_has_data() -> None:
    cluster = Cluster(facts=ClusterFacts(subpath_support=frozenset({False})))
    cluster.deploy(["./data", "./data/media"])
    assert cluster.resolve("./data", "media") == cluster.resolve("./data/media") == ("shop_data__media", ".")
    assert isinstance(cluster.deploy(["./data", "./data/new"])["./data/new"], Refusal)
    cluster.deploy(["./data", "./data/new"], more="x-paths: {./data/new: {name: shop_new}}")
    assert cluster.resolve("./data", "new") == ("shop_new", ".")


def test_shipped_directory_shows_the_volume_in_it_unless_another_mount_covers_that() -> None:
    cluster, local = Cluster(), {"./app": DIRECTORY}
    cluster.deploy(["./app", "./app/uploads"], local)
    assert cluster.resolve("./app", "uploads/a") == cluster.resolve("./app/uploads", "a") == ("shop_app__uploads", "a")
    cluster.deploy_text("services: {a: {image: x, volumes: ['./app:/m', './app/uploads:/u', '/m/uploads']}}", local)
    assert resolve_in_container(cluster.facts.services[0], "/m/uploads") == ("", ".")


# --- properties ----------------------------------------------------------------------------------------------------
KEYS = ["./a", "./a/b", "./a/b/c", "./a/d", "./a_b", "./a__b", "./A", "../a", "~/a"]
KEY_SETS = st.lists(st.sampled_from(KEYS), min_size=1, max_size=5, unique=True)
LEFTOVERS = st.dictionaries(st.sampled_from(KEYS), st.sampled_from([EMPTY, DIRECTORY, DATABASE, TOO_LARGE]))
CONTENTS = st.dictionaries(st.sampled_from(KEYS), st.sampled_from([EMPTY, DIRECTORY, FILE]))


@given(st.lists(st.tuples(KEY_SETS, st.booleans(), st.booleans()), min_size=1, max_size=5))
def test_every_path_keeps_its_data_and_nested_paths_see_the_same(releases: list[tuple[list[str], bool, bool]]) -> None:
    cluster = Cluster()
    written: dict[str, tuple[str, str]] = {}
    for keys, is_removed, has_older_nodes in releases:
        cluster.facts = evolve(cluster.facts, has_older_nodes=has_older_nodes)
        cluster.deploy(keys)
        for key in keys:
            for inner in KEYS:
                if (subpath := find_subpath(key, inner)) is not None:
                    assert written.setdefault(inner, cluster.resolve(key, subpath)) == cluster.resolve(key, subpath)
        assert len(set(written.values())) == len(written), "different paths must not share a directory"
        if is_removed:
            cluster.remove_stack()


@given(KEY_SETS, LEFTOVERS, st.booleans(), st.booleans())
def test_leftovers_do_not_change_a_volume(
    keys: list[str], leftovers: dict[str, SourceKind], is_removed: bool, is_on_node: bool
) -> None:
    cluster = Cluster(may_bind=True)
    before, specs = cluster.deploy(keys), cluster.facts.services
    if is_removed:
        cluster.remove_stack()
    cluster.host_paths = [normpath(f"/anna/shop/{key}") for key in KEYS] * is_on_node
    assert cluster.deploy(keys, leftovers) == before and cluster.facts.services == specs


@given(
    KEY_SETS,
    CONTENTS,
    st.booleans(),
    st.sets(st.sampled_from(KEYS)),
    st.sampled_from(["/anna/shop", "/ci/1/2"]),
    st.booleans(),
)
def test_second_deploy_changes_nothing_from_any_checkout(
    keys: list[str], local: dict[str, SourceKind], may_bind: bool, on_node: set[str], checkout: str, was_recorded: bool
) -> None:
    # A file has no paths inside it.
    impossible = {key for key in KEYS for it, kind in local.items() if kind is FILE and find_subpath(it, key)}
    local = {key: kind for key, kind in local.items() if key not in impossible}
    assume(impossible.isdisjoint(keys))
    cluster = Cluster(may_bind, [normpath(f"/anna/shop/{key}") for key in on_node], keeps_records=was_recorded)
    choices, facts = cluster.deploy(keys, local), cluster.facts
    assert cluster.deploy(keys, local, checkout=checkout) == choices and cluster.facts == facts


@given(KEY_SETS, LEFTOVERS)
def test_local_data_never_silently_becomes_an_empty_volume(keys: list[str], local: dict[str, SourceKind]) -> None:
    for key, choice in Cluster().deploy(keys, local).items():
        if isinstance(choice, VolumeChoice):
            assert {kind for other, kind in local.items() if find_subpath(key, other) is not None} <= {EMPTY}
