"""Tests which changes are refused because they would take a slot's database away, and that no other change is."""

from __future__ import annotations

import re
import shlex
import subprocess

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Advance, Create, Update
from swarm.model.labels import STACK_LABEL
from swarm.model.prefetch import PrefetchResult, PrefetchState
from swarm.model.reports.host_checks import FindingKind, HostFinding
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.model.stacks import ReleaseResult, StackDeclaration
from swarm.model.states import MountType
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import SNAPSHOT_ONLY, DataMount, DataMountKind, ServedDatabase
from swarm.model.volumes.postgresql_images import parse_tag_version, read_image_version
from swarm.plan.blockers.hosts import find_version_losses
from swarm.plan.losses.mounts import list_mount_losses
from swarm.plan.nodes.served_databases import ContainerMount
from tests.plan.stacks.world import StackWorld, job
from tests.plan.volumes.tie_world import pin

PG, MYSQL, SQLITE = DirectoryContent.POSTGRESQL, DirectoryContent.MYSQL, DirectoryContent.FILES
DATA, PARENT = "/var/lib/postgresql/data", "/var/lib/postgresql"
NAMED, BACKUPS, BIND = Mount(DATA, "shop_data"), Mount("/backups", "shop_backups"), Mount(DATA, "/pg", MountType.BIND)
APP_DATA = Mount("/data", "shop_data")
YES = {"allows_any_data": True}


def db(*mounts, key="db", image="postgres:17", env="", args="", replicas=1, **fields):
    runtime = ContainerSpec(image, mounts=mounts, env=tuple(env.split()), args=tuple(shlex.split(args)), **fields)
    return ServiceSpec(f"shop_{key}", TaskSpec(runtime), Replicated(replicas), labels={STACK_LABEL: "shop"})


def app(*mounts, image="app:1", **fields):
    return db(*mounts, image=image, **fields)


def declare(*specs):
    return StackDeclaration("shop", services=specs)


def observe(world, spec, content=PG, path="", *, is_observed=True, target=DATA, version=""):
    """Report that the service serves a database in its first mount, or else in its image's volume at `target`."""
    service, (mount, *others) = world.service(spec.name), spec.task.runtime.mounts or [Mount(target)]
    kind = DataMountKind.BIND if mount.type is MountType.BIND else DataMountKind.NAMED
    kind = kind if mount.source else DataMountKind.ANONYMOUS if spec.task.runtime.mounts else DataMountKind.IMAGE
    source = mount.source.replace("{{.Node.Hostname}}", "a") or f"{spec.name}-volume"
    record = DataMount("a", kind, source, spec.name, 1, mount.target, content, "shop", service.id, True, world.now)
    checksums = tuple(ContainerMount(it.target, it.source).checksum for it in others)
    served = ServedDatabase(content, path, service.id, service.revision, "17" if content is PG else version, checksums)
    record = evolve(record, is_disposable=ANYWHERE_VOLUME_OPTION in mount.options)
    stored = world.store.data_mounts.find(record.id)
    record = evolve(stored or record, databases=(*(stored or record).databases, served) if is_observed else ())
    world.commit(Update(record) if stored else Create(record))
    return world


def serve(spec, *arguments, **options):
    world = StackWorld()
    world.ship(declare(spec))
    return observe(world, spec, *arguments, **options)


def plan(world, *specs, **options):
    return world.deploy(declare(*specs), **{"prune": True, "plan_only": True, **options})


def engine(image, target, content, args):
    mount = Mount(target, "shop_data")
    return (db(mount, image=image), content), db(mount, image=image, args=args), args.split()[0].partition("=")[0]


LOSSES = {
    "PGDATA added": ((db(NAMED),), db(NAMED, env=f"PGDATA={DATA}/pgdata"), f"`PGDATA` to {DATA},"),
    "PGDATA removed": ((db(NAMED, env=f"PGDATA={DATA}/pg"), PG, "pg"), db(NAMED), f"`PGDATA` to {DATA}/pg,"),
    "PGDATA in a mounted volume": ((db(NAMED, BACKUPS),), db(NAMED, BACKUPS, env="PGDATA=/backups"), "/backups"),
    "PGDATA of a built image": ((app(NAMED),), app(NAMED, env=f"PGDATA={DATA}/pg"), "PGDATA"),
    "PGDATA in an image volume": ((db(),), db(env=f"PGDATA={DATA}/pg"), "PGDATA"),
    "-D": ((db(NAMED),), db(NAMED, args="postgres -D /tmp/pg"), "-D"),
    "--datadir": engine("mariadb:11", "/var/lib/mysql", MYSQL, "--datadir=/var/lib/mysql/data"),
    "--dbpath": engine("mongo:8", "/data/db", DirectoryContent.MONGODB, "--dbpath /data"),
    "--dir": engine("redis:8", "/data", DirectoryContent.REDIS, "--dir /data/redis"),
    "removed mount": ((db(NAMED),), db(), "mount volume shop_data"),
    "removed bind mount": ((db(BIND),), db(), "mount host path /pg"),
    "removed mount and a new volume elsewhere": ((db(NAMED),), db(BACKUPS), "mount volume shop_data"),
    "anonymous volume": ((db(NAMED),), db(Mount(DATA)), "mount volume shop_data"),
    "tmpfs": ((db(NAMED),), db(Mount(DATA, type=MountType.TMPFS)), "mount volume shop_data"),
    "tmpfs inside": (
        (db(Mount(PARENT, "shop_data")), PG, "data"),
        db(Mount(PARENT, "shop_data"), Mount(DATA, type=MountType.TMPFS)),
        "keep the mounts",
    ),
    "another mount point": ((db(NAMED),), db(APP_DATA), f"at {DATA}"),
    "parent mount point": ((db(NAMED),), db(Mount(PARENT, "shop_data"), image="postgres:17.2"), f"at {DATA}"),
    "renamed with an image volume": ((db(),), db(key="pg"), "keep the name shop_db"),
    "renamed without its mount": ((db(NAMED),), db(key="pg"), "mount volume shop_data"),
    "renamed with PGDATA": ((db(NAMED),), db(NAMED, key="pg", env=f"PGDATA={DATA}/pg"), "PGDATA"),
    "renamed and constrained": ((db(BIND),), pin(db(BIND, key="pg"), "b"), "allow a"),
    "SQLite without its mount": ((app(APP_DATA), SQLITE, "app.db"), app(image="app:2"), "mount volume shop_data"),
    "SQLite at another mount point": ((app(APP_DATA), SQLITE, "app.db"), app(Mount("/x", "shop_data")), "at /data"),
    "major version": ((db(NAMED),), db(NAMED, image="postgres:18-alpine"), "pg_dumpall"),
    "major version and layout": ((db(NAMED),), db(Mount(PARENT, "shop_data"), image="postgres:18"), "pg_dumpall"),
    "major version with extensions": ((db(NAMED),), db(NAMED, image="pgvector/pgvector:pg16"), "pg_dumpall"),
}


@pytest.mark.parametrize(("old", "new", "words"), LOSSES.values(), ids=LOSSES)
def test_loss_of_a_database_is_refused_unless_chosen(old, new, words):
    world = serve(*old)
    before = world.running_ids()
    (problem,) = plan(world, new, plan_only=False).problems
    assert words in problem.text and "--yes" in problem.hint
    world.pass_time(10)
    assert world.running_ids() == before and world.release.number == 1
    assert problem.text in plan(world, new, **YES).warnings
    world.ship(declare(new), prune=True, **YES)
    later = evolve(new, task=evolve(new.task, runtime=evolve(new.task.runtime, hostname="later")))
    assert plan(world, later).problems == ()
    assert world.roll_back_stack().problems == ()


SILENT = {
    "PGDATA names the directory in use": ((db(NAMED),), db(NAMED, env=f"PGDATA={DATA}/")),
    "another variable": ((db(APP_DATA, env="PGDATA=/data"),), db(APP_DATA, env="PGDATA=/data A=b")),
    "PGDATA was the image's": ((db(APP_DATA, env="PGDATA=/data"),), db(APP_DATA)),
    "a script overrides PGDATA": ((app(NAMED, env="PGDATA=/etc/pg"),), app(NAMED, env="PGDATA=/etc/pg2")),
    "a configuration file sets the directory": (
        (db(Mount("/var/lib/mysql", "shop_data"), image="mysql:8"), MYSQL, "data"),
        db(Mount("/var/lib/mysql", "shop_data"), image="mysql:8.1", env="A=b"),
    ),
    "an application's own option": ((app(APP_DATA), DirectoryContent.REDIS), app(APP_DATA, args="serve --dir /www")),
    "an application's setting": ((app(APP_DATA), SQLITE, "app.db"), app(APP_DATA, env="DB=/data/new.db")),
    "read-only SQLite": ((app(APP_DATA), SQLITE, "app.db"), app(evolve(APP_DATA, read_only=True))),
    "a volume for each node": (
        (db(Mount(DATA, "shop_{{.Node.Hostname}}")),),
        db(Mount(DATA, "shop_{{.Node.Hostname}}"), env="A=b"),
    ),
    "renamed": ((db(NAMED),), db(NAMED, key="pg")),
    "disposable": ((db(evolve(NAMED, options=(ANYWHERE_VOLUME_OPTION,))),), db()),
    "minor version": ((db(NAMED),), db(NAMED, image="postgres:17.6-alpine")),
    "tags that are no versions": ((db(NAMED, image="postgres:1"),), db(NAMED, image="postgres:18")),
    "an application's tags": ((app(NAMED, image="app:17"),), app(NAMED, image="app:18")),
    "upgrade in place": ((db(NAMED),), db(NAMED, image="pgautoupgrade/pgautoupgrade:18", args="postgres -c fsync=on")),
    "upgrade by a script": ((db(NAMED),), db(NAMED, image="postgres:18", command=("/upgrade.sh",))),
}


@pytest.mark.parametrize(("old", "new"), SILENT.values(), ids=SILENT)
def test_harmless_or_uncertain_change_is_silent(old, new):
    result = plan(serve(*old), new)
    assert (result.problems, result.losses) == ((), ())


ALLOWED = {
    "another volume": ((db(NAMED),), [db(Mount(DATA, "shop_new"))]),
    "a host path": ((db(NAMED),), [db(BIND)]),
    "a subpath": ((db(NAMED),), [db(evolve(NAMED, subpath="new"))]),
    "a volume over an image volume": ((db(),), [db(NAMED)]),
    "PGDATA in a new volume": ((db(NAMED),), [db(NAMED, BACKUPS, env="PGDATA=/backups")]),
    "PGDATA with the mount point": ((db(NAMED),), [db(APP_DATA, env="PGDATA=/data")]),
    "a setting with the mount point": ((app(APP_DATA), SQLITE, "a.db"), [app(Mount("/x", "shop_data"), env="DIR=/x")]),
    "a setting with a new volume": ((app(APP_DATA), SQLITE, "a.db"), [app(Mount("/x", "shop_new"), env="DIR=/x")]),
    "another service takes over": ((app(NAMED),), [app(image="app:2"), db(NAMED, key="pg")]),
    "an unrelated service replaces it": (
        (db(Mount("/data"), image="redis:8"), SQLITE, "x"),
        [db(key="web", image="web")],
    ),
    "pruned": ((db(),), [app(key="web")]),
}


@pytest.mark.parametrize(("old", "new"), ALLOWED.values(), ids=ALLOWED)
def test_named_storage_or_a_possible_intent_only_needs_a_confirmation(old, new):
    result = plan(serve(*old), *new)
    assert not result.problems and [loss.needs_confirmation for loss in result.losses] == [True]


def test_redis_in_its_image_volume_may_be_renamed():
    world = serve(db(image="redis:8"), DirectoryContent.REDIS, target="/data")
    assert plan(world, db(key="cache", image="redis:8")).problems == ()


def test_standby_that_arrives_with_its_renamed_primary_is_not_taken_for_it():
    result = plan(serve(db(NAMED)), db(key="copy"), db(NAMED, key="primary"))
    assert (result.problems, result.losses) == ((), ())


def test_rollback_of_a_rename_returns_to_the_image_volume():
    world = serve(db())
    world.ship(declare(db(key="pg")), prune=True, **YES)
    observe(world, db(key="pg"))
    assert world.roll_back_stack().problems == ()


def test_service_that_only_mounts_a_database_may_drop_it():
    tool = db(NAMED, key="dump", args="pg_dump")
    world = StackWorld()
    world.ship(declare(db(NAMED), tool))
    observe(observe(world, db(NAMED)), tool, is_observed=False)
    assert plan(world, db(NAMED), db(key="dump", args="pg_dump")).problems == ()
    assert plan(world, app(), tool).problems


@pytest.mark.parametrize("is_removed", [False, True])
def test_files_of_a_stopped_server_may_have_been_moved_or_upgraded(is_removed):
    world = serve(db(NAMED))
    world.remove("shop_db") if is_removed else world.ship(declare(db(NAMED, replicas=0)))
    world.pass_time(60)
    for fine in (db(NAMED, env=f"PGDATA={DATA}/pgdata"), db(NAMED, image="postgres:18"), db(NAMED)):
        assert (plan(world, fine).problems, plan(world, fine).losses) == ((), ())
    assert plan(world, db()).problems and plan(world, db(APP_DATA)).problems


@pytest.mark.parametrize(
    "case", ["PGDATA added", "PGDATA removed", "--datadir", "removed mount", "another mount point"]
)
def test_old_spec_stands_in_for_a_node_that_observes_nothing(case):
    old, new, _ = LOSSES[case]
    assert plan(serve(*old, is_observed=False), new).problems


def test_nothing_is_refused_on_a_guess_about_an_unobserved_directory():
    world = serve(db(Mount(PARENT, "shop_data"), image="postgres"), is_observed=False)
    assert not plan(world, db(Mount(PARENT, "shop_data"), image="postgres", env=f"PGDATA={PARENT}/18/docker")).losses
    assert not plan(serve(app(NAMED), is_observed=False), app()).problems


def test_rollback_may_return_only_to_a_database_that_was_served():
    moved = db(NAMED, env=f"PGDATA={DATA}/pg")
    world = serve(db(NAMED))
    assert [it.is_refused for it in list_mount_losses(world.store, [moved], is_rollback=True)] == [True]
    world.ship(declare(moved), **YES)
    observe(world, moved, PG, "pg")
    assert plan(world, db(NAMED)).problems
    rollback = world.roll_back_stack()
    assert not rollback.problems and [loss.needs_confirmation for loss in rollback.losses] == [True]


@pytest.mark.parametrize("case", ["removed mount", "PGDATA added", "major version"])
def test_change_after_a_failed_update_is_compared_with_the_running_server(case):
    old, new, _ = LOSSES[case]
    world = serve(*old)
    before = world.running_ids()
    world.declare(db(Mount(DATA, "shop_new"), image="missing:1"))
    answer_pulls(world, "", "no such image")
    assert world.running_ids() == before and world.service("shop_db").spec.task.runtime.image == "missing:1"
    (problem,) = plan(world, new).problems
    assert "shop_data" in problem.text
    assert not plan(world, *old).problems and not plan(world, db(Mount(DATA, "shop_new"))).problems


DIRECTORIES = st.sampled_from([DATA, f"{DATA}/pg", "/data", "/data/pg", "/data/pg/x"])


@given(st.sampled_from(["", "pg"]), st.sampled_from([DATA, "/data"]), DIRECTORIES)
def test_stated_directory_is_refused_exactly_if_it_is_another_one(path, target, directory):
    world = serve(db(NAMED, env=f"PGDATA={DATA}/{path}"), PG, path)
    result = plan(world, db(Mount(target, "shop_data"), env=f"PGDATA={directory}"))
    assert bool(result.problems) == (directory != f"{target}/{path}".rstrip("/"))


def test_replica_that_can_start_without_the_sqlite_file_gets_a_warning():
    result = plan(serve(app(BIND), SQLITE, "app.db"), app(BIND, replicas=2))
    assert not result.problems and ["may start without" in it for it in result.warnings] == [True]


# --- major versions ------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("mounts", [(NAMED,), (BIND,), (Mount(DATA),), ()])
def test_suggested_upgrade_is_allowed_and_gets_the_same_advice(mounts):
    world = serve(db(*mounts, env="POSTGRES_USER=shop"))
    (problem,) = plan(world, db(*mounts, image="postgres:18", env="POSTGRES_USER=shop")).problems
    dump, check, update, restore = problem.text.split("`")[1].split(" && ", 3)
    removal = f"--mount-rm {DATA} " if mounts else ""
    assert update.endswith(f"--image postgres:18 {removal}--mount-add source=shop_db_pg18,target={PARENT}")
    result = plan(world, db(Mount(PARENT, "shop_db_pg18"), image="postgres:18", env="POSTGRES_USER=shop"))
    (loss,) = result.losses
    assert not result.problems and loss.text.split("`")[1:4:2] == [dump, f"{check} && {restore}"] and "-U shop" in dump
    assert "stop the services that write" in loss.text and "a deploy starts" in loss.text


def test_suggested_upgrade_suits_the_settings_that_the_service_runs_with():
    changed = db(NAMED, image="postgres:18", env=f"PGDATA={DATA} POSTGRES_USER=shop")
    (problem,) = plan(serve(db(NAMED)), changed).problems
    assert f"target={PARENT} " in problem.text and "-U shop" not in problem.text


COMPLETE_DUMP = "-- PostgreSQL database cluster dump complete"


@pytest.mark.parametrize(
    ("dump", "has_old_file", "calls"),
    [
        (f"echo {COMPLETE_DUMP}", False, ["exec", "svc", "exec"]),
        (f"echo {COMPLETE_DUMP}", True, []),
        ("false", False, ["exec"]),
        ("echo COPY orders", False, ["exec"]),
    ],
    ids=["complete", "earlier dump", "failed", "truncated"],
)
def test_suggested_upgrade_restores_only_a_new_and_complete_dump(dump, has_old_file, calls, tmp_path):
    (problem,) = plan(serve(db(NAMED)), db(NAMED, image="postgres:18")).problems
    (tmp_path / "calls").touch()
    if has_old_file:
        (tmp_path / "shop_db-pg17.sql").write_text(COMPLETE_DUMP)
    swarm = f"swarm() {{ echo $1 >>calls; case $* in *pg_dumpall*) {dump};; *psql*) cat >/dev/null;; esac; }}"
    script = f"{swarm}; {problem.text.split('`')[1]}"
    done = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (tmp_path / "calls").read_text().split() == calls
    assert (done.returncode == 0) == (done.stdout == "done\n") == (len(calls) == 3)


def test_dump_of_one_service_is_never_restored_into_another():
    def list_files(key):
        (problem,) = plan(serve(db(NAMED, key=key)), db(NAMED, key=key, image="postgres:18")).problems
        return set(re.findall(r"[\w.-]+\.sql", problem.text))

    assert (list_files("db"), list_files("staging")) == ({"shop_db-pg17.sql"}, {"shop_staging-pg17.sql"})


def test_tag_of_a_built_image_is_not_taken_for_its_version():
    (loss,) = plan(serve(app(NAMED, image="app:41")), app(Mount(DATA, "shop_new"), image="app:42")).losses
    assert "cannot read" not in loss.text and "mount shop_data there" in loss.text


def test_new_volume_with_an_image_of_unknown_version_gets_both_remedies():
    world, new = serve(db(NAMED)), Mount(DATA, "shop_new")
    (unknown,), (same,) = plan(world, db(new, image="postgres")).losses, plan(world, db(new)).losses
    assert unknown.text.startswith(same.text) and "pg_dumpall" in unknown.text and "pg_dumpall" not in same.text


def answer_pulls(world, version, failure=""):
    """Run the planners, with nodes that find this major version in every image that they pull."""

    def answer(id, error=""):
        task = world.task(id)
        state = PrefetchState.FAILED if failure else PrefetchState.PULLED
        result = PrefetchResult(task.prefetch.id, state, failure, postgresql_version=version)
        world.commit(Advance(task.id, status=evolve(task.status, applied_at=world.now, prefetch=result)))

    world.answer_prefetch = answer
    world.pass_time(120)


@pytest.mark.parametrize(("version", "options", "fails"), [("18", {}, True), ("17", {}, False), ("18", YES, False)])
def test_release_compares_the_pulled_image_before_any_step(version, options, fails):
    world = serve(db(NAMED))
    before = world.running_ids()
    world.deploy(declare(db(NAMED, image="postgres:latest"), job("migrate", "migrate:1")), **options)
    answer_pulls(world, version)
    assert world.release.result is (ReleaseResult.FAILED if fails else ReleaseResult.SUCCEEDED)
    assert (world.running_ids() == before) == ("pg_dumpall" in world.release.error) == fails
    assert (world.store.get_service_by_name("shop_migrate") is None) == fails


@pytest.mark.parametrize("mount", [NAMED, Mount(PARENT, "shop_data")])
def test_update_compares_the_pulled_image_before_the_old_server_stops(mount):
    world = serve(db(NAMED))
    before = world.running_ids()
    world.declare(db(mount, image="built:1"))
    answer_pulls(world, "18")
    assert world.running_ids() == before and world.service("shop_db").spec.task.runtime.image == "postgres:17"
    assert any("pg_dumpall" in task.status.error for task in world.tasks("shop_db"))


@pytest.mark.parametrize(("versions", "is_refused"), [(["18"], True), (["17"], False), (["17", "18"], False)])
def test_plan_compares_an_image_that_the_nodes_have(versions, is_refused):
    findings = {it: [HostFinding("shop_db", FindingKind.POSTGRESQL_VERSION, it)] for it in versions}
    losses = find_version_losses(serve(db(NAMED)).store, db(NAMED, image="built:1"), findings)
    assert [loss.is_refused for loss in losses] == [True] * is_refused


@pytest.mark.parametrize(
    ("image", "version"),
    [
        ("postgres:17.2-alpine3.20@sha256:12", "17"),
        ("postgres:9.6.24", "9.6"),
        ("postgres:18beta1", "18"),
        ("timescale/timescaledb:2.17.0-pg16", "16"),
        ("registry:5000/postgres", ""),
        ("postgres:2", ""),
        ("postgres:20250101", ""),
    ],
)
def test_tag_version(image, version):
    assert parse_tag_version(image) == version


def test_only_an_image_that_starts_the_server_in_the_official_way_has_a_version():
    official = {"Env": ["PG_MAJOR=18"], "Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["postgres"]}
    assert read_image_version(official) == read_image_version(official | {"Entrypoint": None}) == "18"
    for other in (
        {"Env": ["PG_MAJOR=18", "PGTARGET=18"]},
        {"Entrypoint": ["/start.sh"]},
        {"Env": None},
        {"Cmd": ["sh"]},
    ):
        assert read_image_version(official | other) == ""


@pytest.mark.parametrize(
    "args", ["--appendonly yes", "redis-server --appendonly yes", "sh -c 'redis-server --appendonly yes'"]
)
@pytest.mark.parametrize(("version", "is_refused"), [(SNAPSHOT_ONLY, True), ("", False)], ids=["snapshot", "converted"])
def test_append_only_file_is_refused_until_redis_has_written_one(args, version, is_refused):
    world = serve(db(APP_DATA, image="redis:7"), DirectoryContent.REDIS, version=version)
    losses = list_mount_losses(world.store, [db(APP_DATA, image="redis:7", args=args)])
    assert [loss.is_refused for loss in losses] == [True] * is_refused
    assert not list_mount_losses(world.store, [db(APP_DATA, image="redis:8", args="--appendonly no")])
