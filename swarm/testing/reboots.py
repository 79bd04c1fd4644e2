"""Provides the fault that reboots a simulated host cleanly, and checks how its tasks were stopped."""

from __future__ import annotations

import trio

from swarm.model.events import Event
from swarm.model.states import TaskState
from swarm.testing.checks.shutdown import is_dismissal, iter_shutdown_violations
from swarm.testing.faults import pick_victim
from swarm.testing.world import World


async def reboot_host(world: World) -> None:
    """Shut a random host down as systemd does, and boot it after a while."""
    node = pick_victim(world)
    ports, machine, scope = node.ports, node.machine, node.scope
    if ports is None or node.stop.is_set() or not node.ready.is_set():
        return
    records = machine.task_record.tasks
    running = [id for id, stored in records.items() if stored.status and stored.status.state is TaskState.RUNNING]
    dismissed: set[str] = {id for id in running if (task := world.checkers.store.task(id)) is None or not task.is_up}

    def note_dismissal(event: Event) -> None:
        if is_dismissal(event):
            dismissed.add(event.object.id)

    def check() -> None:
        began_s = ports.shutdown_noticed_at
        # Another fault may have killed the daemon, or kept the runtime from stopping anything.
        if began_s is None or scope.cancel_called or machine.tasks.stalled_until > began_s or not machine.node_id:
            return
        world.checkers.probe("clean shutdown")
        for text in iter_shutdown_violations(machine, began_s, running, dismissed):
            world.checkers.fail(f"{node.name} shut down: {text}")

    world.checkers.on_event.append(note_dismissal)
    try:
        await world.shut_down(node.name, before_power_off=check)
    finally:
        world.checkers.on_event.remove(note_dismissal)
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    if not node.is_up:
        world.start(node.name)
