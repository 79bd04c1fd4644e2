"""Ships a directory with the stack of the feature `releases`, and checks that each task starts with its version's files.

The directory has a public and a private file, which change at different rates. A label of the container names the
version, so the check does not depend on which configs and secrets a deploy or a rollback has chosen. Unless `releases`
and `containers` are enabled too, this feature does nothing. It draws no random numbers.
"""

from __future__ import annotations

from attrs import evolve

from swarm.commands.compose.shipping import ship_source
from swarm.model.events import Event
from swarm.model.ids import RevisionNumber
from swarm.model.objects import Revision
from swarm.model.shipped_files import Entry, EntryKind
from swarm.model.specs import ContainerSpec, FileReference, ServiceSpec
from swarm.model.stacks import StackDeclaration
from swarm.model.states import FileKind
from swarm.ports.storage.local_sources import LocalSource, SourceKind
from swarm.testing.sim.machine import SimMachine
from swarm.testing.tasks import SimulatedTask
from swarm.wire.messages.stacks import DeployStack
from tests.sim.storm.features.base import Feature
from tests.sim.storm.features.containers import Containers
from tests.sim.storm.features.releases import DATABASE, Releases
from tests.sim.storm.features.users import STACK

NAME, TARGET = f"{STACK}_conf", "/etc/app"
VERSION_LABEL = "shipped-version"


def _build_contents(version: int) -> dict[str, bytes]:
    return {"public": b"page %d" % (version // 2), "private": b"key %d" % (version // 3)}


def _get_version(spec: ServiceSpec) -> str:
    return spec.task.runtime.labels.get(VERSION_LABEL, "") if isinstance(spec.task.runtime, ContainerSpec) else ""


class ShippedFiles(Feature):
    name = "shipped-files"

    def before_boot(self) -> None:
        self._version = 0
        self._recreated: set[tuple[str, str]] = set()
        """The ID and version of each service that another feature created by hand, with files of its own choice."""
        self._choices: set[tuple[str, str, tuple[FileReference, ...]]] = set()
        """The name, version and shipped files of those services. A rollback may restore them under another ID."""
        self._unshipped: set[str] = set()
        """The versions of the partial deploys that left the directory alone, because other services share it."""
        self._unpacked: dict[bytes, dict[str, bytes]] = {}
        """The file in each archive that was shipped."""
        self._kept: dict[str, dict[str, bytes]] = {}
        """The files that each version in `_unshipped` must keep."""
        if self.story.feature(Containers) and (releases := self.story.feature(Releases)):
            complete = releases.complete
            releases.complete = lambda declaration: self._add_directory(complete(declaration))
            self.story.engine.on_start.append(self._check_files)
            self.world.checkers.on_event.append(self._record_recreation)
            self.world.checkers.on_event.append(self._record_kept_files)
            self.world.checkers.on_message.append(self._record_partial_deploy)

    def _add_directory(self, declaration: StackDeclaration) -> StackDeclaration:
        self._version += 1
        contents = _build_contents(self._version)
        public = (Entry(b"", EntryKind.DIRECTORY, 0o755), Entry(b"public", EntryKind.FILE, 0o644, contents["public"]))
        private = (Entry(b"private", EntryKind.FILE, 0o600, contents["private"]),)
        shipment = ship_source(LocalSource(SourceKind.DIRECTORY, "", public, private), STACK, NAME)
        for file, name in zip(shipment.files, ("public", "private"), strict=True):
            self._unpacked[file.data] = {name: contents[name]}

        def mount(spec: ServiceSpec) -> ServiceSpec:
            assert isinstance(spec.task.runtime, ContainerSpec)
            runtime = evolve(spec.task.runtime, labels={VERSION_LABEL: str(self._version)})
            files = (*spec.task.files, *shipment.mount_at(TARGET))
            return evolve(spec, task=evolve(spec.task, runtime=runtime, files=files))

        services = tuple([spec if spec.name == DATABASE else mount(spec) for spec in declaration.services])
        return evolve(declaration, services=services, files=(*declaration.files, *shipment.files))

    def _record_partial_deploy(self, message: object) -> None:
        declaration = message.declaration if isinstance(message, DeployStack) else None
        if declaration is not None and declaration.is_partial and all(it.name != NAME for it in declaration.files):
            self._unshipped.update(map(_get_version, declaration.services))

    def _record_kept_files(self, event: Event) -> None:
        """Record the files of the service's previous revision. A service that had none gets the stack's latest."""
        new = event.after
        if not isinstance(new, Revision) or (version := _get_version(new.spec)) not in self._unshipped:
            return
        previous = self.store.revision(new.service_id, RevisionNumber(new.number - 1))
        uses = [use for use in previous.spec.task.files if use.name == NAME] if previous else []
        archives = [
            *(self.store.files.get_latest(kind, NAME) for kind in FileKind),
            *map(self.store.files.resolve_reference, uses),
        ]
        files = {name: data for it in filter(None, archives) for name, data in self._unpacked[it.data].items()}
        self._kept.setdefault(version, files)

    def _record_recreation(self, event: Event) -> None:
        new = event.after
        if not isinstance(new, Revision):
            return
        version = _get_version(new.spec)
        choice = (new.spec.name, version, tuple(use for use in new.spec.task.files if use.name == NAME))
        if new.number == 1 and not new.release:
            self._choices.add(choice)
        if choice in self._choices:
            self._recreated.add((new.service_id, version))

    def _check_files(self, machine: SimMachine, task: SimulatedTask) -> None:
        version = _get_version(task.workload.spec)
        if not version or (task.workload.service_id, version) in self._recreated:
            return
        expected = self._kept[version] if version in self._unshipped else _build_contents(int(version))
        found = {name: data for path, data in task.files.items() if (name := path.rpartition("/")[2]) in expected}
        self.world.checkers.probe(
            f"task with {'current' if int(version) == self._version else 'earlier'} shipped files"
        )
        if version in self._unshipped:
            self.world.checkers.probe("task with the shipped files from before its partial deploy")
        if found != expected:
            self.world.checkers.fail(f"{task.workload.name} of version {version} has the files {found}, not {expected}")
