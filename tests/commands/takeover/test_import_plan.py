"""Tests the decisions of `swarm import compose`: drift, the kinds of project paths, and what happens to data."""

import errno
import os
import stat
import subprocess
import sys
import textwrap

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.compose.project_paths import PathKind, find_subpath, get_mounts, replace_mounts
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.stack import read_stack
from swarm.commands.takeover import drift
from swarm.commands.takeover.data import describe_undo_obstacles, plan_data
from swarm.commands.takeover.images import find_running_images
from swarm.commands.takeover.mirrors import Mirror, hide_private_on_node, make_mirror, write_mirror
from swarm.commands.takeover.path_kinds import choose_kinds, describe_shipped_paths, locate_paths
from swarm.model.compose_projects import (
    ComposeProject,
    HostFile,
    HostPath,
    HostPathKind,
    OtherContainer,
    ProjectContainer,
    ProjectImage,
    ProjectMount,
    ProjectNetwork,
)
from swarm.model.directory_content import DirectoryContent
from swarm.model.ids import NodeId
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.reports.views import VolumeView
from swarm.model.specs import Mount
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.plan.stacks.specs import merge_with_stored_spec
from swarm.ports.storage.local_sources import examine_source
from swarm.ports.volumes.host_paths import read_small_tree

IMAGE = ProjectImage("sha256:1", "db", env=("PATH=/bin",), entrypoint=("init",), args=("serve",))
DB = ProjectContainer("1", "shop-db-1", "db", IMAGE, created_at=100, env=("PATH=/bin",), command=("init", "serve"))
FILES = HostPath(HostPathKind.DIRECTORY, 4096)
EMPTY = evolve(FILES, content=DirectoryContent.EMPTY)
BIND = ProjectMount("/data", "/srv/data")
NAMED = ProjectMount("/data", "/volumes/shop_data", "shop_data")
ANONYMOUS = ProjectMount("/data", "/volumes/abc", "abc", is_anonymous=True)
WITH_VOLUME = "volumes: [data:/data]"


def read(settings="", top="", others=""):
    def read_file(path):
        raise FileNotFoundError(errno.ENOENT, "missing")

    text = f"{{services: {{db: {{image: db, {settings}}}, {others}}}, volumes: {{data: }}, {top}}}"
    return read_stack("shop", [ComposeFile("compose.yaml", text, "/laptop/shop")], {}, read_file)


def make_project(*mounts, containers=(DB,), **fields):
    containers = tuple(evolve(it, mounts=mounts) for it in containers)
    return ComposeProject("shop", containers, "/srv/shop", node_id=NodeId("w"), hostname="w1", **fields)


def plan(settings, mount, found=FILES, known=(), top="", **fields):
    return plan_data(read(settings, top), make_project(mount, **fields), {mount.path: found}, known)


# --- drift ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("settings", "container"),
    [
        ("", DB),
        ("environment: {A: b, PATH: /x}", evolve(DB, env=("A=b", "PATH=/x"))),
        ("environment: [PATH]", evolve(DB, env=("PATH",))),
        ("command: dump all", evolve(DB, command=("init", "dump", "all"))),
        ("entrypoint: [sh]", evolve(DB, command=("sh",))),
        ("entrypoint: '', command: [sh]", evolve(DB, command=("sh",))),
        ("", evolve(DB, image=evolve(IMAGE, name="docker.io/library/db:latest"))),
    ],
)
def test_unchanged_file_raises_no_alarm(settings, container):
    stack, project = read(settings), make_project(containers=[container])
    assert [*drift.find_changes(stack, project), *drift.list_remarks(stack, project)] == []


@pytest.mark.parametrize(
    ("settings", "container", "expected"),
    [
        ("environment: {PASSWORD: hunter2}", evolve(DB, env=("PATH=/bin", "PASSWORD=hunter3")), "PASSWORD"),
        ("", evolve(DB, env=("PATH=/bin", "PASSWORD=hunter2")), "PASSWORD"),
        ("command: [login, hunter2]", DB, "another command"),
        ("user: app", DB, "the user is app"),
        ("", evolve(DB, image=evolve(IMAGE, name="db:16")), "instead of db:16"),
        ("", evolve(DB, service="cache"), "cache is running"),
    ],
)
def test_change_is_reported_without_its_value(settings, container, expected):
    (change,) = drift.find_changes(read(settings), make_project(containers=[container]))
    assert expected in change and "hunter" not in change


def test_running_service_of_an_inactive_profile_is_a_change_but_a_finished_one_is_not():
    stack, tool = read(others="tool: {image: db, profiles: [x]}"), evolve(DB, id="2", service="tool")
    (change,) = drift.find_changes(stack, make_project(containers=[DB, tool]))
    assert "COMPOSE_PROFILES" in change
    assert not list(drift.find_changes(stack, make_project(containers=[DB, evolve(tool, is_running=False)])))


def test_scaled_and_finished_services_are_mentioned():
    assert "replicas: 2" in next(drift.list_remarks(read(), make_project(containers=[DB, DB])))
    assert "run again" in next(drift.list_remarks(read(), make_project(containers=[evolve(DB, is_running=False)])))


def test_service_without_a_container_gets_the_running_image_of_its_name():
    stack = read(others="migrate: {image: db}, other: {image: other}")
    assert find_running_images(make_project(), stack) == {"shop_db": IMAGE, "shop_migrate": IMAGE}


# --- project paths -------------------------------------------------------------------------------------------------
OLD_FILE = HostPath(HostPathKind.FILE, 10, modified_at=50)


@pytest.mark.parametrize(
    ("source", "found", "is_shippable", "kind"),
    [
        ("./uploads:/data", FILES, True, PathKind.VOLUME),
        ("./uploads:/data", EMPTY, False, PathKind.VOLUME),
        ("./conf:/data:ro", FILES, True, PathKind.FILES),
        ("./movies:/data:ro", FILES, False, PathKind.BIND),
        ("./app.conf:/data", OLD_FILE, True, PathKind.FILES),
        ("./app.conf:/data", evolve(OLD_FILE, modified_at=150), True, PathKind.BIND),
        ("./app.conf:/data:ro", evolve(OLD_FILE, modified_at=150), True, PathKind.FILES),
        ("./app.sqlite:/data", OLD_FILE, True, PathKind.BIND),
        ("./app.sock:/data", HostPath(HostPathKind.SPECIAL), False, PathKind.BIND),
    ],
)
def test_kind_follows_from_how_a_path_is_used(source, found, is_shippable, kind):
    stack, key = read(f"volumes: ['{source}']"), source.partition(":")[0]
    choices = choose_kinds(stack, make_project(BIND), {key: found}, frozenset([key] * is_shippable))
    assert choices[key].kind is kind


@given(st.dictionaries(st.sampled_from(["./a", "./a/b", "./a/b/c", "./a/d", "./e"]), st.booleans(), min_size=1))
def test_writable_directories_are_volumes_and_so_is_all_that_shares_their_files(is_writable):
    mounts = [f"{key}:/m{number}:{'rw' if is_writable[key] else 'ro'}" for number, key in enumerate(is_writable)]
    stack, found = read(f"volumes: {mounts}"), dict.fromkeys(is_writable, FILES)
    kinds = {key: it.kind for key, it in choose_kinds(stack, make_project(), found, frozenset(found)).items()}
    assert all(kinds[key] is PathKind.VOLUME for key in kinds if is_writable[key])
    assert all(kinds[outer] is kinds[inner] for outer in kinds for inner in kinds if find_subpath(outer, inner))


def describe_shipped(found, top=""):
    stack = read(f"volumes: {[f'{key}:/m{number}:ro' for number, key in enumerate(found)]}", top)
    choices = choose_kinds(stack, make_project(), found, frozenset(found))
    return describe_shipped_paths(stack, make_project(), found, choices)


def test_one_remark_says_which_paths_stop_following_the_node():
    remark = describe_shipped({f"./{number}.conf": OLD_FILE for number in range(30)} | {"./certs": FILES})
    assert "next deploy" in remark and "`x-paths: {./certs: bind}`" in remark and len(remark) < 300


@pytest.mark.parametrize("kind", ["bind", "files"])
def test_path_whose_kind_the_file_demands_needs_no_remark(kind):
    assert describe_shipped({"./certs": FILES}, f"x-paths: {{./certs: {kind}}}") == ""


def test_paths_are_located_by_the_containers_and_not_by_the_checkout():
    stack = read("volumes: [./data:/data, ./new:/new]")
    assert locate_paths(stack, make_project(BIND)) == {"./data": "/srv/data", "./new": "/srv/shop/new"}


# --- data ----------------------------------------------------------------------------------------------------------
def test_same_volume_is_adopted():
    result = plan(WITH_VOLUME, NAMED)
    assert (result.adopted, result.copies, result.problems, result.changes) == (["shop_data"], [], [], [])


@pytest.mark.parametrize("mount", [BIND, ANONYMOUS, evolve(NAMED, volume="old")])
def test_any_other_directory_is_copied_into_the_volume_at_its_place(mount):
    result = plan(WITH_VOLUME, mount)
    assert [(it.source, it.volume) for it in result.copies] == [(mount.path, "shop_data")] and not result.problems


def test_directory_of_a_service_without_a_container_is_copied_too():
    stack = read("volumes: [./data:/data]")
    mount = Mount("/data", "shop_data", labels={PATH_LABEL: "./data"})
    stack = evolve(stack, services=(replace_mounts(stack.services[0], [mount]),))
    result = plan_data(stack, make_project(containers=()), {"/laptop/shop/data": FILES}, ())
    assert [(it.source, it.volume) for it in result.copies] == [("/laptop/shop/data", "shop_data")]


@pytest.mark.parametrize("settings", ["", "volumes: [/srv/other:/data]", "tmpfs: /data"])
@pytest.mark.parametrize("mount", [BIND, NAMED])
def test_data_that_the_file_no_longer_mounts_is_a_change(settings, mount):
    assert len(plan(settings, mount).changes) == 1


@pytest.mark.parametrize("settings", ["", "volumes: [/data/]"])
def test_anonymous_volume_with_files_gets_a_name_that_later_deploys_keep(settings):
    result = plan(settings, ANONYMOUS)
    (imported,), (declared,) = result.stack.services, read(settings).services
    assert [it.source for it in get_mounts(imported)] == [it.volume for it in result.copies] != []
    assert get_mounts(merge_with_stored_spec(imported, declared)) == get_mounts(imported)
    (edited,) = read(WITH_VOLUME).services
    assert get_mounts(merge_with_stored_spec(imported, edited)) == get_mounts(edited)


def test_empty_anonymous_volume_is_left_alone_and_those_of_replicas_need_consent():
    assert plan("", ANONYMOUS, EMPTY).stack == read()
    result = plan("scale: 2", ANONYMOUS, containers=[DB, DB])
    assert result.changes and not result.copies


@pytest.mark.parametrize("settings", ["volumes: [/srv/data:/data]", "ports: ['127.0.0.1:80:80']", "network_mode: host"])
def test_service_stays_on_its_node_while_the_file_needs_that(settings):
    (imported,), (declared,) = plan(settings, BIND).stack.services, read(settings).services
    assert imported.task.placement.constraints == ("node.hostname==w1",)
    assert merge_with_stored_spec(imported, declared) == merge_with_stored_spec(imported, imported)
    assert merge_with_stored_spec(imported, read().services[0]).task.placement.constraints == ()


def test_service_that_a_volume_takes_to_the_node_is_not_constrained():
    assert not plan(f"{WITH_VOLUME}, ports: ['127.0.0.1:80:80']", NAMED).stack.services[0].task.placement.constraints


def make_view(node, services=()):
    return VolumeView(Volume("shop_data", homes=(VolumePrimary(NodeId(node), node),)), (node,), services)


@pytest.mark.parametrize(
    ("mount", "facts", "expected"),
    [
        (BIND, {"free_bytes": 4095}, "has room for"),
        (BIND, {"others": (OtherContainer("cron", (ProjectMount("/x", "/srv/data/sub"),)),)}, "docker stop cron"),
        (NAMED, {"others": (OtherContainer("cron", (NAMED,)),)}, "docker stop cron"),
        (BIND, {"known": [make_view("w")]}, "swarm volume rm"),
        (NAMED, {"known": [make_view("m")]}, "swarm volume rm"),
        (NAMED, {"known": [make_view("w", ("other",))]}, "is used by other"),
        (BIND, {"found": HostPath(HostPathKind.MISSING)}, "not a directory"),
        (NAMED, {"containers": [evolve(DB, is_paused=True)]}, "docker unpause"),
        (
            NAMED,
            {
                "top": "networks: {default: {ipam: {config: [{subnet: 172.30.0.0/16}]}}}",
                "networks": (ProjectNetwork("shop_default", ("172.30.0.0/16",)),),
            },
            "ipam",
        ),
    ],
)
def test_problem(mount, facts, expected):
    (problem,) = plan(WITH_VOLUME, mount, **facts).problems
    assert expected in problem


@pytest.mark.parametrize(("free_bytes", "count"), [(None, 0), (8192, 0), (8191, 1)])
def test_plan_says_so_if_an_undo_may_lack_room(free_bytes, count):
    project = make_project(BIND, free_bytes=free_bytes, can_copy_back=True)
    assert len(list(describe_undo_obstacles(plan(WITH_VOLUME, BIND), project))) == count


def test_neighbors_that_do_not_write_to_the_data_are_no_problem():
    mounts = evolve(BIND, is_writable=False), ProjectMount("/x", "/srv/data2"), ProjectMount("/host", "/")
    assert plan(WITH_VOLUME, BIND, others=(OtherContainer("backup", mounts),), free_bytes=4096).problems == []


def test_tool_that_mounts_a_parent_of_a_copied_directory_is_mentioned():
    backup = OtherContainer("backup", (ProjectMount("/x", "/srv", is_writable=False),))
    (remark,) = plan(WITH_VOLUME, BIND, others=(backup,)).remarks
    assert "backup" in remark and "/srv/data" in remark


@pytest.mark.parametrize(("source", "count"), [("/srv/data", 1), ("/srv/data/dumps/", 1), ("/srv/data2", 0)])
def test_absolute_path_must_not_keep_a_copied_directory_in_use(source, count):
    stack = read(WITH_VOLUME, others=f"backup: {{image: db, volumes: ['{source}:/in:ro']}}")
    assert len(plan_data(stack, make_project(BIND), {BIND.path: FILES}, ()).problems) == count


@pytest.mark.parametrize(
    ("settings", "is_task", "count"),
    [
        ("volumes: [/srv/data:/data]", False, 1),
        ("volumes: [/srv/data:/data]", True, 0),
        ("volumes: ['/srv/data:/data:ro']", False, 0),
        ("volumes: [{type: bind, source: /srv/data, target: /data, x-writers: many}]", False, 0),
    ],
)
def test_bind_mount_at_which_a_task_would_wait_is_a_problem(settings, is_task, count):
    assert len(plan(settings, BIND, others=(OtherContainer("sonarr", (BIND,), is_task=is_task),)).problems) == count


@pytest.mark.parametrize(("network", "count"), [("shop_default", 1), ("proxy", 1), ("host", 0), ("swarm-7", 0)])
def test_losing_contact_with_another_container_needs_consent(network, count):
    facts = {"containers": [evolve(DB, networks=(network,))], "others": (OtherContainer("traefik", (), (network,)),)}
    assert len(plan(WITH_VOLUME, NAMED, **facts).changes) == count


@pytest.mark.parametrize(
    ("networks", "count"), [(("shop_default", "proxy"), 0), (("proxy",), 1), (("host",), 1), ((), 0)]
)
def test_placeholder_guards_only_the_containers_on_its_network(networks, count):
    project = make_project(containers=[evolve(DB, networks=networks)])
    assert len(project.list_unguarded_containers(["shop_default"])) == count


def test_signals_do_not_end_an_import_abruptly():
    script = """
        import signal
        from swarm.commands.takeover.command import outlive_terminal
        with outlive_terminal():
            signal.raise_signal(signal.SIGHUP)
            try:
                signal.raise_signal(signal.SIGTERM)
            except KeyboardInterrupt:
                raise SystemExit(7)
    """
    assert subprocess.run([sys.executable, "-c", textwrap.dedent(script)], check=False).returncode == 7


# --- mirrors -------------------------------------------------------------------------------------------------------
ROOT = HostFile(b".", stat.S_IFDIR | 0o755)


def test_mirror_keeps_a_private_file_private_and_reports_its_owner_on_the_node(tmp_path):
    files = ROOT, HostFile(b"key", stat.S_IFREG | 0o600, b"k", (70, 71)), HostFile(b"a", stat.S_IFREG | 0o644, b"a")
    write_mirror(files, tmp_path / "conf")
    source = Mirror(tmp_path / "conf", files).examine(())
    assert [it.path for it in source.private] == [b"key"] and source.owner == (70, 71)


@pytest.mark.parametrize("name", [b"../out", b"link/out", b"/out", b"..", b"missing/out"])
def test_mirror_stays_in_its_directory(tmp_path, name):
    files = ROOT, HostFile(b"link", stat.S_IFLNK | 0o777, b".."), HostFile(name, stat.S_IFREG | 0o644)
    with pytest.raises(SystemExit):
        write_mirror(files, tmp_path / "conf")
    assert os.listdir(tmp_path) == ["conf"]


@pytest.mark.parametrize(
    ("private", "key", "public"),
    [
        ("private", "./private/conf/db.ini", []),
        ("private", "./private/conf", []),
        ("private/conf/db.ini", "./private", [b"", b"conf", b"link"]),
        ("private/conf", "./private", [b"", b"link"]),
        (".", "./private/conf", [b"", b"db.ini"]),
    ],
)
def test_what_is_private_on_the_node_stays_private_in_a_copy_with_other_modes(tmp_path, private, key, public):
    for project in (tmp_path / "node", tmp_path / "checkout"):
        (project / "private/conf").mkdir(parents=True)
        (project / "private/conf/db.ini").write_text("password")
        (project / "private/link").symlink_to("conf")
        for path in (project, *project.rglob("*")):
            path.chmod(0o755)
    (tmp_path / "node" / private).chmod(0o700)
    path, checkout = str(tmp_path / "node" / key), tmp_path / "checkout"
    tree = read_small_tree(path)
    for source in (make_mirror(tree, path, tmp_path).examine(()), examine_source(str(checkout / key), str(checkout))):
        assert [entry.path for entry in hide_private_on_node(source, tree, path, key).public] == public
        from_older_node = hide_private_on_node(source, evolve(tree, private_path=None), path, key)
        assert {entry.path for entry in from_older_node.public} <= set(public)
