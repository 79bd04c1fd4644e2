"""Simulates a Docker Compose project on one host, behind the real `ComposeProjects`.

The project has a database in `./db` and a web server with the named volume `media`. Each start of the database changes its
data. The scenario fails if a task and a container of the project ever run together, or if either starts on old data.
"""

from __future__ import annotations

from math import inf
from pathlib import Path

import trio

from swarm.http.docker_client import EngineError
from swarm.model.compose_projects import HostFile, HostPath, HostPathKind
from swarm.model.directory_content import DirectoryContent
from swarm.model.labels import STACK_LABEL
from swarm.ports.entropy import SeededEntropy
from swarm.ports.volumes import staging
from swarm.ports.volumes.storage import IMPORT_STAGING_PREFIX, PARTIAL_STAGING_PREFIX, VolumeError
from swarm.testing.checks.volumes import DataLossCause, DataLossPermit
from swarm.testing.sim.images import EngineHooks, build_image, make_sharing_executors
from swarm.testing.tasks import TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.transfer import messages as transfer
from swarm.transfer.compose.descriptions import PROJECT_LABEL, SERVICE_LABEL
from swarm.transfer.compose.projects import ComposeProjects
from swarm.transfer.service import ignore_progress

FILE = """
services:
  db: {image: db, restart: always, volumes: ["./db:/data"]}
  web: {image: web, restart: "on-failure:3", depends_on: [db], volumes: ["media:/media"]}
  seed: {image: web, profiles: [setup]}
volumes: {media: }
"""
DIRECTORY = "/srv/shop"
ANONYMOUS = "/volumes/anonymous"
ORIGINAL = {"db": (True, "always", 0), "web": (True, "on-failure", 3), "seed": (False, "no", 0)}
RETIRED = dict.fromkeys(ORIGINAL, (False, "no", 0))
MOUNTS = {
    "db": [{"Type": "bind", "Source": f"{DIRECTORY}/db", "Destination": "/data"}],
    "web": [{"Type": "volume", "Name": "shop_media", "Source": "/volumes/shop_media", "Destination": "/media"}],
}
NETWORKS = {"Networks": {"shop_default": {}}}
ONE_OFF_LABELS = {PROJECT_LABEL: "shop", "com.docker.compose.oneoff": "True"}
"""The labels of a container that `docker compose run` has left behind."""
DIGESTS = {"db": f"sha256:{'1' * 64}", "web": f"sha256:{'2' * 64}"}
STOP_S, COPY_S = 2.0, 3.0


class ComposeHost:
    """The engine and the files of the hosts in `hosts`. Create it before the world boots."""

    def __init__(self, world, records: Path, hosts=("w1",)):
        self.world, self.records, self.hosts = world, records, hosts
        self.containers = dict(ORIGINAL)
        """Whether each service's container runs, its restart policy, and the policy's number of attempts."""
        self.starts = dict.fromkeys(ORIGINAL, 1)
        self.copies = []
        """Each copied directory, with the number of times that the database had started."""
        self.writes = frozenset()
        """The stack's writes that the project's directory has."""
        self.former_content = {}
        """The path of what each copy back has replaced, by the volume's fingerprint."""
        self.is_copying_back = False
        self.copy_back_error = ""
        self.may_lose_writes = False
        self.checks_copies = True
        """Whether the stack's database must start on the import's own copy, which a move replaces."""
        self.placeholders = []
        self.file = FILE
        self.copy_error = ""
        self.is_pulled = False
        """Whether the project's images came from a registry, which no longer answers."""
        self.web_mounts = MOUNTS["web"]
        self.is_web_broken = False
        self.db_script = TaskScript(stop_s=STOP_S)
        hooks = EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        self.volumes = SimVolumes(world, hooks, SeededEntropy(world.seed))
        world.on_machine = self.volumes.attach_disk
        world.script = self._make_script
        hooks.orders.update(dict.fromkeys(transfer.ComposeRequest.__args__, self._handle))
        hooks.orders[transfer.ShareImage] = self._share_image
        hooks.on_start.append(self._check_task_start)

    def install(self):
        self.disk.create_volume("shop_media", {})

    @property
    def disk(self):
        return self.volumes.find_disk(self.world.nodes[self.hosts[0]].machine.node_id)

    @property
    def has_newest_data(self):
        tree = self.disk.find_mounted("shop_db")
        return tree is None or tree.writes <= self.writes

    def list_tasks(self):
        return [work.name for node in self.world.nodes.values() for work in node.machine.tasks.list_running()]

    def _make_script(self, workload):
        if self.is_web_broken and workload.spec.name == "shop_web":
            return TaskScript(runs_s=0.1, exit_code=1)
        return self.db_script if workload.spec.name == "shop_db" else TaskScript(stop_s=STOP_S)

    async def _handle(self, machine, request):
        if machine.name not in self.hosts:
            return transfer.FoundProjects(())
        return await ComposeProjects(self, self, self.records).handle(request, ignore_progress)

    async def _share_image(self, machine, request):
        digest = DIGESTS[request.image.partition(":")[0]]
        if digest not in machine.images:
            build_image(machine, request.image, digest)
        return machine.images[digest]

    def _check_task_start(self, machine, task):
        if any(is_running or policy != "no" for is_running, policy, _ in self.containers.values()):
            self.world.checkers.fail(f"{task.workload.name} started although the project is {self.containers}")
        if task.workload.spec.name == "shop_db" and self.checks_copies:
            versions = [version for tree, version in self.copies if tree is self.disk.find_mounted("shop_db")]
            if machine.name != self.hosts[0] or versions != [self.starts["db"]]:
                self.world.checkers.fail(f"the database started on {machine.name} without the project's newest data")

    # --- ProjectEngine ---------------------------------------------------------------------------------------------
    async def get_root_directory(self):
        return "/simulated"

    async def list_containers(self):
        own = [
            {"Id": name, "Created": 1, "State": "running" if state[0] else "exited", "Labels": _build_labels(name)}
            for name, state in self.containers.items()
        ]
        tasks = self.world.nodes[self.hosts[0]].machine.tasks.list_running()
        own += [{"Id": "run", "Created": 1, "State": "exited", "Labels": ONE_OFF_LABELS, "NetworkSettings": NETWORKS}]
        return own + [
            {"Id": it.name, "Created": 2, "State": "running", "Labels": {STACK_LABEL: "shop"}} for it in tasks
        ]

    async def inspect_container(self, name):
        is_running, policy, attempts = self.containers[name]
        return {
            "Id": name,
            "Name": f"/shop-{name}-1",
            "Image": name,
            "Created": "2026-01-01T00:00:00.123456789Z",
            "Config": {"Image": "db" if name == "db" else "web", "Labels": _build_labels(name)},
            "State": {"Running": is_running, "StartedAt": str(self.starts[name])},
            "HostConfig": {"RestartPolicy": {"Name": policy, "MaximumRetryCount": attempts}},
            "Mounts": self.web_mounts if name == "web" else MOUNTS.get(name, []),
            "NetworkSettings": {"Networks": {"host": {}}} if name == "web" else NETWORKS,
        }

    async def inspect_image(self, image):
        return {"RepoDigests": [f"{name}@{digest}" for name, digest in DIGESTS.items() if self.is_pulled]}

    async def list_volumes(self):
        return [{"Name": volume.name} for volume in self.disk.list_volumes()]

    async def list_networks(self):
        return [] if self.placeholders else [{"Name": "shop_default", "Labels": {PROJECT_LABEL: "shop"}}]

    async def replace_network_with_placeholder(self, name, labels):
        self.placeholders.append(name)

    async def set_restart_policy(self, name, policy, attempts_max):
        self.containers[name] = self.containers[name][0], policy, attempts_max

    async def stop(self, name):
        if name == "db" and self.containers["web"][0]:
            self.world.checkers.fail("the database was stopped before the web server")
        await trio.sleep(STOP_S)
        self.containers[name] = False, *self.containers[name][1:]

    async def start(self, name):
        if name not in self.containers:
            raise EngineError("no such container")
        if tasks := self.list_tasks():
            self.world.checkers.fail(f"{name} started beside {tasks}")
        if name == "web" and not self.containers["db"][0]:
            self.world.checkers.fail("the web server was started before the database")
        if name == "db" and (self.is_copying_back or not (self.may_lose_writes or self.has_newest_data)):
            self.world.checkers.fail("the project's database started without the stack's writes")
        self.starts[name] += not self.containers[name][0]
        self.containers[name] = True, *self.containers[name][1:]

    # --- ProjectFiles ----------------------------------------------------------------------------------------------
    async def inspect(self, path, wants_files):
        if path == f"{DIRECTORY}/compose.yaml":
            return HostPath(HostPathKind.FILE, files=(HostFile(b".", 0o100644, self.file.encode()),))
        if path == f"{DIRECTORY}/db":
            return HostPath(HostPathKind.DIRECTORY, 1 << 20, DirectoryContent.POSTGRESQL)
        return HostPath(HostPathKind.DIRECTORY if path == ANONYMOUS else HostPathKind.MISSING)

    async def stage_copy(self, step, on_progress):
        id, volume, disk = IMPORT_STAGING_PREFIX + step.copy_id, step.target, self.disk
        if staging.is_staged(disk, id, [volume]):
            return
        staging.prepare_staging(disk, id, [volume])
        await trio.sleep(COPY_S)
        if self.copy_error:
            raise VolumeError(self.copy_error)
        disk.create_directory(volume, name := f"{PARTIAL_STAGING_PREFIX}{id}/{volume}")
        self.copies.append((disk.find_directory(volume, name), self.starts["db"]))
        staging.commit_staging(disk, id, {volume: volume})
        # The copy does not carry the numbers of a failed attempt's writes. `start` checks that the directory has them.
        permit = DataLossPermit(DataLossCause.PROMOTE, lambda writes: not writes, inf)
        self.volumes.rules.get_history(volume).permits.append(permit)

    async def compute_fingerprint(self, volume):
        return str(self.disk.find_mounted(volume).changed_ns)

    async def compute_source_fingerprint(self, source):
        return str(self.starts["db"])

    async def check_copy_back(self, copies):
        if any(copy.source_fingerprint != str(self.starts["db"]) for copy in copies):
            raise VolumeError("both have changed")
        if copies and self.copy_back_error:
            raise VolumeError(self.copy_back_error)

    async def copy_back(self, copy, fingerprint, on_progress):
        if self.list_tasks() or self.containers["db"][0]:
            self.world.checkers.fail("the volume was copied back while it or the directory was in use")
        self.is_copying_back = True
        await trio.sleep(COPY_S)
        self.writes |= self.disk.find_mounted(copy.volume).writes
        self.former_content[fingerprint], self.is_copying_back = f"{copy.source}.before-undo", False

    async def find_former_content(self, copy, fingerprint):
        return self.former_content.get(fingerprint, "")

    async def is_copy_back_unfinished(self, copy):
        return self.is_copying_back

    async def finish_copy_back(self, copy):
        self.is_copying_back = False


def _build_labels(service):
    return {
        PROJECT_LABEL: "shop",
        SERVICE_LABEL: service,
        "com.docker.compose.oneoff": "False",
        "com.docker.compose.depends_on": "db:service_started:false" if service == "web" else "",
        f"{PROJECT_LABEL}.working_dir": DIRECTORY,
        f"{PROJECT_LABEL}.config_files": f"{DIRECTORY}/compose.yaml",
    }
