"""Runs a random scenario that concentrates on volumes: `python -m tests.sim --story volumes`.

It has the same faults and disasters as the general scenario, but no clients, secrets, locks or poison services.
Operators act several times as often, mostly on volumes, so that moves, failovers, backups and faults overlap.
"""

from __future__ import annotations

from functools import partial

import trio
from attrs import define, evolve, field

from swarm.model.ids import NodeId
from swarm.model.specs import ContainerSpec, Placement, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.testing.faults import FAULTS, heal
from swarm.testing.world import ClusterBackup, World
from swarm.wire.messages.control import CreateService, UpdateNode
from tests.sim.storm.disasters import recover_from_backup, recover_with_new_cluster, take_backup
from tests.sim.storm.features.base import Action, Draw, Story
from tests.sim.storm.features.catalog import FEATURES, select_features
from tests.sim.storm.features.containers import REGISTRY_IMAGE
from tests.sim.storm.features.reboots import Reboots
from tests.sim.storm.features.registry import Registry
from tests.sim.storm.features.volume_backups import VolumeBackups
from tests.sim.storm.features.volumes import Copies, Volumes
from tests.sim.storm.storm import CONVERGE_S, FIRST_SERVICES, HOME, Storm

VOLUME_FEATURES = "stacks,at-most-one,volumes,copies,rollbacks,rebalancing,drills,fencing,backups"
SERVICES_MAX = 4
FIRST_WRITES_S = 2.0
"""Time for the first services to start, so that there is data to lose."""
THEMES = {
    "failovers": (
        "replicate", "fail_over_automatically", "drill", "back_up", "repair", "set_home", "_reconfigure", "delete_on_node",
        "volume-node-cut-off", "volume-node-fenced", "volume-node-power", "volume-node-reinstalled",
    ),
    "moves": (
        "move", "run_guest", "redeploy", "set_home", "scale", "back_up", "volume-crash-point", "kill-tasks", "registry-outage",
    ),
    "services": (
        "scale", "drain", "_create_other", "_update", "rebalance", "toggle_automatic", "drill", "_reconfigure", "kill-tasks",
    ),
}  # fmt: skip
"""The sets of actions and faults to which a seed may be limited.

With all of them enabled, few slow sequences complete: a failover needs a replica, a lost node, and half a minute
without a move or a promotion.
"""


NARROW_THEMES = {
    "leases": ("fail_over_automatically", "volume-disk-full"),
    "outages": ("list_volumes", "volume-node-lost-with-old-replicas"),
    "failbacks": ("replicate", "fail_back", "volume-node-fenced"),
}
"""The themes used by one seed in ten, for sequences that almost any other action would undo. They inject one fault at a
time.
"""
BACKUP_THEME = (
    "back_up_volume", "restore_volume", "restore_as_copy", "cancel_restore", "set_backup_policy", "maintain_target",
    "update_target", "use_spare_target", "change_password", "replicate", "drain", "back_up",
    "volume-crash-point", "volume-node-cut-off", "volume-node-fenced", "volume-disk-full",
    "backup-target-down", "backup-target-slow", "backup-credentials-refused", "backup-password-refused",
    "backup-restic-missing", "backup-restic-killed", "backup-files-unreadable", "backup-daemon-killed",
)  # fmt: skip
"""The theme of half of the seeds that have the feature `volume-backups`."""
REBOOT_THEME = ("fail_over_automatically", "replicate", "scale", "volume-node-power", "kill-tasks")
"""The theme of half of the seeds that have the feature `reboots`. It creates volumes that may fail over."""


def select_volume_features(choice: str, seed: str) -> str:
    """Return the features of a seed: the fixed ones, and the optional ones that `choice` selects.

    Those features are optional because they change the whole scenario, and the seeds of most planted bugs were recorded
    without them.
    """
    return ",".join([VOLUME_FEATURES, *select_optional_features(choice, seed)])


def select_optional_features(choice: str, seed: str) -> list[str]:
    """Return the scenario's optional features that `choice` selects."""
    return [name for name in (VolumeBackups.name, Registry.name, Reboots.name) if name in select_features(choice, seed)]


def draw_theme(seed: str) -> tuple[str, ...]:
    """Return the actions and faults to which a seed is limited; empty for the seeds that draw from everything."""
    if (draw := Draw(f"narrow theme of {seed}")).one_in(10):
        return draw.pick([*NARROW_THEMES.values()])
    return Draw(f"kind of {seed}").pick([*THEMES.values(), *[()] * len(THEMES)])


def _is_narrow(seed: str) -> bool:
    return draw_theme(seed) in NARROW_THEMES.values()


@define
class VolumeStorm(Storm):
    """The random volume scenario that one seed runs."""

    features: str = VOLUME_FEATURES
    _first_backup: ClusterBackup = field(init=False)

    async def __call__(self, world: World) -> None:
        """Run the scenario."""
        story = self.story = Story(world, [FEATURES[name] for name in select_features(self.features, world.seed)])
        if not await self._boot(world):
            return
        await self._activate_all(world)
        for feature in story.features:
            await feature.after_boot()
        for _ in range(story.draw.integer(1, FIRST_SERVICES)):
            await self._attempt(partial(self._create_database, world))
        await trio.sleep(FIRST_WRITES_S)
        self._first_backup = await take_backup(world)
        actions, faults = self._draw_actions(world), self._draw_faults(world)
        if not _is_narrow(world.seed) and (story.restores_backup or story.draw.one_in(8)):
            await self._rage(actions, faults, self.minutes * 2 / 3)
            await self._lose_managers(world)
            await self._rage(actions, faults, self.minutes / 3)
        else:
            await self._rage(actions, faults, self.minutes)
        story.is_calm = True
        await heal(world, self._activate_all)
        await self._heal_features()
        await world.converge(CONVERGE_S, stays_s=1.0)
        homes = [id for volume in world.checkers.store.volumes.all() for id in volume.nodes]
        if homes and story.draw.one_in(2):
            await story.retry(partial(self._drain, story.draw.pick(homes)))
            await world.converge(CONVERGE_S, stays_s=1.0)
        for feature in story.features:
            await feature.check()

    def _draw_theme(self) -> tuple[str, ...]:
        seed = self.story.world.seed
        if self.story.feature(Reboots) is not None:
            is_focused = not _is_narrow(seed) and Draw(f"reboot theme of {seed}").one_in(2)
            theme = REBOOT_THEME if is_focused else draw_theme(seed)
            return (*theme, "reboot") if theme else ()
        has_backups = self.story.feature(VolumeBackups) is not None and not _is_narrow(seed)
        return BACKUP_THEME if has_backups and Draw(f"backup theme of {seed}").one_in(2) else draw_theme(seed)

    async def _drain(self, id: NodeId) -> None:
        if (node := self.story.world.checkers.store.node(id)) is not None:
            await self.story.ask(UpdateNode(id, node.version, evolve(node.spec, availability=Availability.DRAIN)))

    async def _create_database(self, world: World) -> None:
        placement = Placement((f"node.labels.zone=={HOME}",) if self.story.draw.one_in(6) else ())
        task = TaskSpec(
            ContainerSpec(REGISTRY_IMAGE, ("work",)), restart=RestartPolicy(delay_s=0.5), placement=placement
        )
        kind = self.story.draw.pick(("steady", "steady", "crashy"))
        spec = ServiceSpec(f"{kind}-{world.entropy.new()[:6]}", task, replace_after_s=world.entropy.uniform(1, 10))
        await self.story.ask(CreateService(self.story.configure(spec)))

    async def _create_other(self, world: World) -> None:
        """Create a random service, which is often a job or another consumer of an existing volume."""
        if len(list(world.checkers.store.services())) < SERVICES_MAX:
            await self._create(world)

    def _draw_actions(self, world: World) -> list[Action]:
        """Return this seed's operator actions. Leaving out some lets the others build up longer histories (swarm testing)."""
        actions: list[Action] = [partial(act, world) for act in (self._create_other, self._update, self._label)]
        actions.append(self._reconfigure)
        if self.story.draw.one_in(4):  # each additional manager makes the scenario more expensive
            actions.append(partial(self._role, world))
        for feature in self.story.features:
            own = feature.actions()
            actions += own if isinstance(feature, Volumes | Copies | VolumeBackups) else dict.fromkeys(own)
        if theme := self._draw_theme():
            actions += [feature.fail_back for feature in self.story.features if isinstance(feature, Volumes)]
            return [action for action in actions if getattr(action, "func", action).__name__ in theme]
        draw = Draw(f"actions {world.seed}")
        omitted = [action for action in dict.fromkeys(actions) if draw.one_in(3)]
        return [action for action in actions if action not in omitted] or actions

    def _draw_faults(self, world: World) -> list[Action]:
        """Return this seed's faults. Faults that target machines with volume data are drawn more often."""
        aimed = {name: act for feature in self.story.features for name, act in feature.faults().items()}

        if _is_narrow(world.seed) and (volumes := self.story.feature(Volumes)) is not None:
            aimed["volume-node-lost-with-old-replicas"] = volumes.lose_node_with_old_replicas

        async def inject(name: str) -> None:
            world.record_fault(name)
            await (aimed.get(name) or FAULTS[name])(world)

        draw = Draw(f"faults {world.seed}")
        kept = [name for name in (*FAULTS, *aimed) if not draw.one_in(3)] or [*FAULTS]
        if theme := self._draw_theme():
            kept = [name for name in (*FAULTS, *aimed) if name in theme]
        weight = 1 if theme is BACKUP_THEME else 5
        return [partial(inject, name) for name in kept for _ in range(weight if name.startswith("volume") else 1)]

    async def _rage(self, actions: list[Action], faults: list[Action], minutes: float) -> None:
        """Run actions and faults at random, at rates that differ from seed to seed."""
        seed = self.story.world.seed

        async def repeat(choices: list[Action], pauses_s: tuple[float, ...], *, is_action: bool) -> None:
            # A separate random stream keeps a seed's timing stable when a product change alters what the actions draw.
            draw = Draw(f"timetable {seed} {minutes} {is_action}")
            pause_s_max = draw.pick(pauses_s)
            while True:
                await trio.sleep(draw.uniform(0.0, pause_s_max))
                chosen = draw.pick(choices)
                if not is_action and _is_narrow(seed):
                    await chosen()  # a second fault would usually take the replica's node as well
                else:
                    nursery.start_soon(partial(self._attempt, chosen) if is_action else chosen)

        with trio.move_on_after(minutes * 60.0):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(repeat, actions, (1.0, 2.0, 4.0), is_action=True))
                nursery.start_soon(partial(repeat, faults, (8.0, 12.0, 20.0), is_action=False))

    async def _lose_managers(self, world: World) -> None:
        await heal(world, self._activate_all)
        if not self.story.restores_backup:
            world.record_fault("founded-anew")
            await recover_with_new_cluster(world)
            return
        world.record_fault("restored")
        backup = self.story.draw.pick(self.story.backups) if self.story.backups else self._first_backup
        await recover_from_backup(world, backup)
        for feature in self.story.features:
            feature.restored()
