"""Property test for the access rules of a host that releases, rollbacks and an operator change."""

from __future__ import annotations

from contextlib import suppress

from attrs import evolve
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from swarm.model.changes import Update
from swarm.model.errors import SwarmError
from swarm.model.stacks import FailurePolicy, ReleaseResult
from tests.plan.ingress.admission_world import ANNA
from tests.plan.stacks.revocation_world import KINDS, RevocationWorld
from tests.plan.stacks.world import OPERATOR

groups = st.sampled_from(["abcd", "abc", "abd", "acd", "ab", "ac", "a"])
"""The clients that a rule admits. Nobody ever revokes `a`."""
layouts = st.dictionaries(st.sampled_from("xyz"), groups | st.just(""), max_size=3)
actions = st.sampled_from(["set", "set", "set", "new leader", "svc rollback", "svc rollback --to", "stack rollback"])
events = st.lists(st.tuples(st.integers(0, 4), actions, st.integers(0, 2), groups), min_size=2, max_size=6)
"""For each event: the number of release commits to wait for, the action, the index of its service, and a group."""


class Story:
    """Acts on a world, and checks after every commit that no revoked client is admitted."""

    def __init__(self, world: RevocationWorld) -> None:
        self.world = world
        self.revoked: set[str] = set()

    def check(self, *_: object) -> None:
        world = self.world
        assert not self.revoked & set(world.admitted)
        if world.map_paths("a.test"):
            assert "a" in world.admitted
            if world.release.is_restoring or not world.release.is_running:
                self.revoked = set("abcd") - set(world.admitted)  # the deploy has had its chance to grant access

    def wait(self, commits: int) -> None:
        world = self.world
        for _ in range(commits if world.release.is_running else 0):
            seen = world.store.stacks.get("shop")
            world.pass_time(30, until=lambda seen=seen: world.store.stacks.get("shop") != seen)

    def act(self, action: str, index: int, group: str) -> None:
        world = self.world
        names = [it.spec.name[-1] for it in world.store.stacks.list_services("shop") if it.spec.name[-1] in "xyz"]
        routed = [path[-1] for path in world.map_paths("a.test")]
        if action == "new leader":
            world.new_leader()
        elif action == "stack rollback":
            world.roll_back_stack(1 if index else None)
        elif action != "set" and names:
            world.roll_back_service(names[index % len(names)], 1 if action.endswith("--to") else None)
        elif action == "set" and routed:
            world.format_route("x", group)  # creates the secret, in a commit of its own
            before, revoked, self.revoked = set(world.admitted), self.revoked, set()
            world.set_clients(routed[index % len(routed)], group)
            self.revoked |= (revoked | before) - set(world.admitted)


@settings(deadline=None, phases=[Phase.generate], report_multiple_bugs=False)  # shrinking would take minutes
@given(st.sampled_from([*KINDS, "scope"]), layouts, layouts, events, st.sampled_from(["", "app:2", "web:2"]), st.data())
def test_no_revoked_client_regains_access(kind, old, new, events, broken, data):
    world, author = RevocationWorld(kind), data.draw(st.sampled_from([OPERATOR, ANNA]))
    cluster, limit = world.store.cluster, data.draw(st.sampled_from([10, 1]))
    world.commit(Update(evolve(cluster, settings=evolve(cluster.settings, revision_history_limit=limit))))
    world.ship(world.declare_version(1, **{"x": "abcd", **old}), author=author)
    world.broken.add(broken)
    declaration, prune = world.declare_version(2, **new), data.draw(st.booleans())
    if data.draw(st.booleans()):
        declaration = evolve(declaration, services=tuple(evolve(it, after=()) for it in declaration.services))
    story, rules = Story(world), set(filter(None, new.values()))
    if world.admitted:  # only the file can admit a client that is denied now
        granted = [max(rules, default="")] if kind == "rotation" or not rules else rules
        story.revoked = set("abcd") - set(world.admitted) - set("abcd").intersection(*granted)
        if not rules and not prune:
            story.revoked = set()  # the file may leave the host to a service with looser rules
    if problems := world.deploy(declaration, FailurePolicy.ROLLBACK, prune=prune, author=author).problems:
        assert len(rules) > 1 or len({*{"x": "abcd", **old}.values()} - {""}) > 1
        assert all("first deploy with the same" in it.text for it in problems)
        return
    world.checks.append(story.check)
    for commits, *event in events:
        story.wait(commits)
        with suppress(SwarmError):  # a rollback may have no target
            story.act(*event)
    release = world.finish()
    if not any("rollback" in action for _, action, _, _ in events):
        assert release.result is not ReleaseResult.FAILED or "the same `auth`" in release.error
    world.roll_back_stack(1)
    world.finish()
