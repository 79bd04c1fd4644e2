"""Validates a service whose replicas keep each other's data."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.specs import ContainerSpec, Replicated, ServiceSpec
from swarm.model.specs.members import MEMBERS_MIN
from swarm.model.states import RestartCondition, UpdateOrder
from swarm.model.text.quote import quote_input
from swarm.model.volumes.mounts import find_local_volumes, find_owned_volumes, is_slot_in_volume_name


def find_member_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each setting that conflicts with `members`."""
    if spec.members is None:
        return
    runtime = spec.task.runtime
    if not isinstance(spec.mode, Replicated) or not isinstance(runtime, ContainerSpec):
        yield "--members requires a replicated service with an image, and no job, schedule or global service"
        return
    if 0 < spec.mode.replicas < MEMBERS_MIN:  # zero stops the service
        yield (
            f"--members requires at least {MEMBERS_MIN} replicas, so that a majority survives the loss of one: "
            f"set the replicas to {MEMBERS_MIN} instead of {spec.mode.replicas}"
        )
    if spec.autoscale is not None:
        yield "--members needs a fixed number of replicas: use `--autoscale off`"
    if spec.task.restart.condition is not RestartCondition.ANY or spec.task.restart.max_attempts:
        yield "--members needs tasks that always restart: remove the restart condition and the limit on attempts"
    if any(config is not None and config.order is UpdateOrder.START_FIRST for config in (spec.update, spec.rollback)):
        yield "--members cannot run a member twice, as the order start-first does: use stop-first"
    if any(command and not command[0] for command in (spec.members.ready, spec.members.verify)):
        yield "a command of --members begins with an empty word: name a program"
    written = {mount.source for mount in runtime.mounts if not mount.read_only}
    # A local volume is on one node, so even a read-only one would tie all members to that node.
    for source in sorted((find_local_volumes(spec) & written) | find_owned_volumes(spec)):
        if not is_slot_in_volume_name(source):
            yield (
                f"--members needs a volume for each member, but {quote_input(source)} does not depend on the slot alone: "
                f"give the volume a name such as {quote_input(source.partition('{{')[0].rstrip('-_') + '-{{.Task.Slot}}')}"
            )
