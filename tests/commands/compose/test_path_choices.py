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
from swarm.commands.compose.path_mounts import apply_choices
from swarm.commands.compose.path_report import build_report
from swarm.commands.compose.project_paths import ProjectPath, find_subpath, get_mounts
from swarm.commands.compose.service import validate_spec
from swarm.commands.compose.shipping import ship_source
from swarm.commands.compose.stack import ComposeFile, read_stack
from swarm.model.reports.host_checks import PathLocation
from swarm.model.shipped_files import Entry, EntryKind
from swarm.model.specs import ServiceSpec
from swarm.model.volumes.project_paths import get_project_path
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
        choices = choose_paths(stack, self.facts, examine, locate)
        if not any(isinstance(choice, Refusal) for choice in choices.values()):
            shipments = {
                key: ship_source(it.source, "shop", it.name)
                for key, it in choices.items()
                if isinstance(it, FilesChoice)
            }
            self.warnings = build_report(stack, self.facts, choices, shipments, {}, locate).warnings
            stack = apply_choices(stack, choices, shipments, find_stored_volumes(stack, self.facts))
            assert not [problem for spec in stack.services for problem in validate_spec(spec)]
            mounts = [mount for spec in stack.services for mount in get_mounts(spec) if mount.labels]
            volumes = {mount.source: "" for mount in mounts} | dict(self.facts.volumes)
            volumes |= {mount.source: key for mount in mounts if (key := get_project_path(mount))}
            files = {file.name: "swarm.shipped" in file.labels for file in stack.files}
            self.facts = evolve(self.facts, services=stack.services, volumes=volumes, files=files)
        return choices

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


@pytest.mark.parametrize("may_bind", [True, False])
@pytest.mark.parametrize("service_and_target", [("db", "/d"), ("renamed", "/d"), ("db", "/moved")])
@pytest.mark.parametrize(("kind", "is_on_node"), [(MISSING, False), (EMPTY, True), (DIRECTORY, False)])
def test_deployed_bind_mount_keeps_its_source_in_another_checkout(
    may_bind: bool, service_and_target: tuple[str, str], kind: SourceKind, is_on_node: bool
) -> None:
    text = "services: {%s: {image: x, volumes: ['./data:%s', './old/data:/old']}}"
    cluster = Cluster(True, ["/anna/shop/data", "/anna/shop/old/data"])
    before = cluster.deploy_text(text % ("db", "/d"))
    cluster.may_bind, cluster.host_paths = may_bind, ["/ci/data"] * is_on_node
    assert cluster.deploy_text(text % service_and_target, {"./data": kind}, "/ci") == before


def test_unrelated_host_path_with_the_same_ending_is_not_taken_over() -> None:
    for old, service in (("/var/log", "a"), ("/srv/log", "b")):
        cluster = Cluster(may_bind=True)
        cluster.deploy_text(f"services: {{{service}: {{image: x, volumes: ['{old}:/host']}}}}")
        choices = cluster.deploy_text("services: {a: {image: x, volumes: ['./log:/log']}}")
        assert choices == {"./log": VolumeChoice("shop_log", "./log")}


def test_bind_mount_follows_a_checkout_that_a_node_has() -> None:
    cluster = Cluster(True, ["/releases/1/site", "/releases/2/site"])
    cluster.deploy(["./site"], {"./site": DIRECTORY}, checkout="/releases/1")
    assert cluster.deploy(["./site"], {"./site": DIRECTORY}, checkout="/releases/2") == {
        "./site": BindChoice("/releases/2/site")
    }


@pytest.mark.parametrize(
    ("mode", "is_old_on_node", "expected"), [("rw", True, "/srv"), ("rw", False, "/dev2"), ("ro", True, "/dev2")]
)
def test_database_is_not_swapped_for_that_of_another_checkout(mode: str, is_old_on_node: bool, expected: str) -> None:
    text = f"services: {{db: {{image: x, volumes: ['./db:/data:{mode}']}}}}"
    cluster = Cluster(True, ["/srv/db"])
    cluster.deploy_text(text, {"./db": DATABASE}, "/srv")
    cluster.host_paths = ["/dev2/db", *["/srv/db"] * is_old_on_node]
    assert cluster.deploy_text(text, {"./db": DATABASE}, "/dev2") == {"./db": BindChoice(f"{expected}/db")}


def test_unreadable_directory_is_imported_as_root() -> None:
    text = "services: {a: {image: x, volumes: ['./d:/d']}}"
    stack = read_stack("shop", [ComposeFile("c", text, "/p")], {}, lambda _: b"")
    source = LocalSource(SourceKind.UNUSABLE, "cannot be read", is_denied=True)
    refusal = choose_paths(stack, ClusterFacts(), lambda *_: source, lambda _: None)["./d"]
    assert isinstance(refusal, Refusal) and "`sudo tar -C /p/d -c . | swarm volume import shop_d`" in refusal.remedy


def test_imported_volume_ends_a_refusal_but_does_not_replace_a_working_bind_mount() -> None:
    refusal = Cluster().deploy(["./db"], {"./db": DATABASE})["./db"]
    assert (
        isinstance(refusal, Refusal) and "`tar -C /anna/shop/db -c . | swarm volume import shop_db`" in refusal.remedy
    )
    facts = ClusterFacts(volumes={"shop_db": ""})
    assert Cluster(facts=facts).deploy(["./db"], {"./db": DATABASE}) == {"./db": VolumeChoice("shop_db", "./db")}
    assert Cluster(True, ["/anna/shop/db"], facts).deploy(["./db"]) == {"./db": BindChoice("/anna/shop/db")}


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
@pytest.mark.parametrize("host_paths", [[], ["/anna/shop/data"]])
def test_path_with_a_volume_is_not_taken_for_a_similar_host_path(local: SourceKind, host_paths: list[str]) -> None:
    cluster = Cluster(may_bind=True)
    first = cluster.deploy(["./data"])
    cluster.deploy(["/srv/data"])
    cluster.host_paths = host_paths
    refusal = cluster.deploy(["./data"], {"./data": local})["./data"]
    assert isinstance(refusal, Refusal) and "shop_data" in refusal.reason and "/srv/data" in refusal.reason
    assert cluster.deploy(["./data"], {"./data": local}, "x-paths: {./data: volume}") == first
    assert cluster.deploy(["./data"], {"./data": local}) == first


def test_part_of_a_volume_is_not_taken_for_a_similar_host_path() -> None:
    cluster, keys = Cluster(may_bind=True), ["./data", "./data/pg"]
    first = cluster.deploy(keys)
    cluster.deploy(["./data", "/srv/data/pg"])
    assert isinstance(cluster.deploy(keys)["./data/pg"], Refusal)
    assert cluster.deploy(keys, more="x-paths: {./data/pg: volume}") == first


@pytest.mark.parametrize(("local", "kind"), [(MISSING, "volume"), (DIRECTORY, "volume"), (FILE, "files")])
def test_remedy_for_an_ambiguous_path_leads_to_no_third_place(local: SourceKind, kind: str) -> None:
    cluster, setting = Cluster(may_bind=True), f"x-paths: {{./data: {kind}}}"
    cluster.deploy(["./data"])
    cluster.deploy(["/srv/data"])
    cluster.host_paths = ["/srv/data", "/anna/shop/data"]
    remedy = cluster.deploy(["./data"], {"./data": local})["./data"].remedy
    assert "write /srv/data instead of ./data in every mount" in remedy and setting in remedy
    choice = cluster.deploy(["./data"], {"./data": local}, setting)["./data"]
    assert isinstance(choice, FilesChoice) if local is FILE else choice == VolumeChoice("shop_data", "./data")


def test_bind_mount_that_hides_a_part_of_a_volume_gets_a_warning() -> None:
    cluster, keys = Cluster(may_bind=True), ["./data", "./data/pg"]
    cluster.deploy(keys)
    cluster.deploy(["./data", "/anna/shop/data/pg"])
    assert cluster.deploy(keys)["./data/pg"] == BindChoice("/anna/shop/data/pg")
    assert "does not use pg in volume shop_data, which may be empty" in cluster.warnings[0]


def test_reverted_bind_mount_warns_that_the_first_database_stays_unused() -> None:
    cluster, local = Cluster(True, ["/anna/shop/data", "/srv/data"]), {"./data": DATABASE}
    first = cluster.deploy(["./data"], local)
    cluster.deploy(["/srv/data"])
    assert cluster.deploy(["./data"], local, checkout="/laptop") == {"./data": BindChoice("/srv/data")}
    assert not cluster.warnings
    assert cluster.deploy(["./data"], local) == {"./data": BindChoice("/srv/data")}
    assert "does not use the data in /anna/shop/data" in cluster.warnings[0]
    cluster.deploy(["/anna/shop/data"])
    assert cluster.deploy(["./data"], local) == first and not cluster.warnings


def test_bind_mount_does_not_return_to_its_former_volume_from_another_checkout() -> None:
    cluster, as_bind = Cluster(may_bind=True), "x-paths: {./data: bind}"
    cluster.deploy(["./data"])
    bound = cluster.deploy(["./data"], more=as_bind)
    assert not cluster.warnings
    assert cluster.deploy(["./data"]) == bound and "volume shop_data" in cluster.warnings[0]
    assert isinstance(cluster.deploy(["./data"], checkout="/ci/shop")["./data"], Refusal)
    assert cluster.deploy(["./data"], more=as_bind, checkout="/ci/shop") == bound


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


@given(KEY_SETS, CONTENTS, st.booleans(), st.sets(st.sampled_from(KEYS)), st.sampled_from(["/anna/shop", "/ci/1/2"]))
def test_second_deploy_changes_nothing_from_any_checkout(
    keys: list[str], local: dict[str, SourceKind], may_bind: bool, on_node: set[str], checkout: str
) -> None:
    # A file has no paths inside it.
    impossible = {key for key in KEYS for it, kind in local.items() if kind is FILE and find_subpath(it, key)}
    local = {key: kind for key, kind in local.items() if key not in impossible}
    assume(impossible.isdisjoint(keys))
    cluster = Cluster(may_bind, [normpath(f"/anna/shop/{key}") for key in on_node])
    choices, facts = cluster.deploy(keys, local), cluster.facts
    assert cluster.deploy(keys, local, checkout=checkout) == choices and cluster.facts == facts


@given(KEY_SETS, LEFTOVERS)
def test_local_data_never_silently_becomes_an_empty_volume(keys: list[str], local: dict[str, SourceKind]) -> None:
    for key, choice in Cluster().deploy(keys, local).items():
        if isinstance(choice, VolumeChoice):
            assert {kind for other, kind in local.items() if find_subpath(key, other) is not None} <= {EMPTY}
