"""Most services run as containers, on an engine that supports networks, images and the hooks in `Story.engine`."""

from __future__ import annotations

from attrs import evolve

from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec
from swarm.testing.sim.images import make_sharing_executors
from tests.sim.storm.features.base import Feature

REGISTRY_IMAGE = "registry.example/app:1"


class Containers(Feature):
    name = "containers"

    def before_boot(self) -> None:
        self.world.executors = make_sharing_executors(self.world, self.story.engine)

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        runtime = spec.task.runtime
        if not isinstance(runtime, ProcessSpec) or self.draw.one_in(6):
            return spec
        container = ContainerSpec(REGISTRY_IMAGE, runtime.command, health=runtime.health)
        return evolve(spec, task=evolve(spec.task, runtime=container))


def is_container(spec: ServiceSpec) -> bool:
    """Return whether the service's tasks are containers."""
    return isinstance(spec.task.runtime, ContainerSpec)


def with_runtime(spec: ServiceSpec, **fields: object) -> ServiceSpec:
    """Return the spec with these fields of its container or process changed."""
    return evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, **fields)))
