"""Planted bugs that clusters are known for: a new leader's first steps, operators not heeded, wrong answers. See `plants.py`."""

from __future__ import annotations

from typing import Any

from attrs import evolve

import swarm.plan.progress.progress as progress
import swarm.plan.progress.serving as serving
import swarm.plan.scheduler.enforce as enforce
import swarm.plan.services.repair as repair
from swarm.actors.agent.tasks.tasks import KnownTask
from swarm.actors.raft.clients import RaftClients
from swarm.actors.raft.waiting import never_committed
from swarm.model.states import NodeState, TaskState
from swarm.plan.nodes.liveness import Liveness
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.raft.messages import RaftMembership
from swarm.raft.rules import quorum, read_index, replication
from swarm.raft.state import ReadRound

Patch = tuple[Any, Any, Any]


# --- Raft --------------------------------------------------------------------------------------------------------------
def commits_an_older_term() -> list[Patch]:
    """A leader counts the replicas of what an earlier leader left (figure 8 of the paper)."""

    def advance(state: Any) -> None:
        reached = quorum.acknowledged([state.progress[voter].match for voter in state.log.voters])
        replication.membership.commit_to(state, reached)

    return [(replication, "advance_commit", advance)]


def learner_counts() -> list[Patch]:
    """Who is still catching up votes, and its acknowledgements make majorities."""
    return [(RaftMembership, "voters", property(lambda self: self.ids))]


def read_before_own_entry() -> list[Patch]:
    """A new leader answers reads before it knows how far the one before it had committed."""
    original = read_index.flush

    def flush(state: Any) -> None:
        if state.reads_queued and not state.is_settled:
            state.read_round += 1
            state.read_rounds.append(ReadRound(state.read_round, state.log.commit, tuple(state.reads_queued)))
            state.reads_queued.clear()
            for raft_id in state.others:
                read_index.beat(state, raft_id)
        original(state)

    return [(read_index, "flush", flush)]


# --- the store ---------------------------------------------------------------------------------------------------------
def unknown_told_as_not_made() -> list[Patch]:
    """Whoever asked a leader that was replaced is told at once that the change was not made."""

    def lost(self: Any) -> None:
        waiting, self.proposals._by_index = self.proposals._by_index, {}
        for _, later, _ in waiting.values():
            later.fail(never_committed())

    return [(RaftClients, "leadership_lost", lost)]


# --- planners ----------------------------------------------------------------------------------------------------------
def drain_ignored() -> list[Patch]:
    """What runs on a drained node stays there."""
    original = ServiceContext._judge_node

    def judge(self: Any, node: Any) -> Any:
        place, loss = original(self, node)
        return NodeCondition.FINE if place is NodeCondition.DRAINED else place, loss

    return [(ServiceContext, "_judge_node", judge)]


def updates_all_at_once() -> list[Patch]:
    """An update replaces all tasks together, however few its service allows."""
    config = ServiceContext.update_config.fget
    return [(ServiceContext, "update_config", property(lambda self: evolve(config(self), parallelism=0)))]


def restarted_without_delay() -> list[Patch]:
    """A task that failed is started again at once."""
    original = repair.new_task

    def new_task(ctx: Any, *args: Any, **more: Any) -> Any:
        made = original(ctx, *args, **more)
        return evolve(made, object=evolve(made.object, desired=ctx.goal))

    return [(repair, "new_task", new_task)]


def newcomer_unnoticed() -> list[Patch]:
    """Services and jobs that run on every node do not notice one that joins, or is drained."""
    return [(planner, "node_concerns", lambda self, before, after: False) for planner in (GlobalPlanner, JobsPlanner)]


def other_label_ignored() -> list[Patch]:
    """Tasks stay on a node that their constraints do not allow any more."""
    return [(enforce, "misfits", lambda node, view, aside=(): [])]


def told_done_too_early() -> list[Patch]:
    """Whoever waits for an update is told that it is done while old tasks run."""

    def is_right(ctx: Any, task: Any) -> bool:
        return task.status.state is TaskState.RUNNING

    return [(serving, "_is_right", is_right), (progress, "_updating", lambda service: False)]


# --- the dispatcher ----------------------------------------------------------------------------------------------------
def nodes_not_awaited() -> list[Patch]:
    """A new leader takes nodes for down that have not found it within a second."""
    original = Liveness.watch

    def watch(self: Any, nodes: Any, now: float, wall: Any) -> None:
        fresh = [node for node in nodes if self.state_of(node.id) is None]
        original(self, fresh, now, wall)
        for node in fresh:
            if node.status.state is NodeState.READY:
                self._nodes[node.id].is_sought = False
                self._set_deadline(node.id, now + 1.0)

    return [(Liveness, "watch", watch)]


# --- the agent ---------------------------------------------------------------------------------------------------------
def adoption_gives_up() -> list[Patch]:
    """A daemon that is started again takes what runs for failed."""
    original = KnownTask.recorded_status.fget

    def status(self: Any) -> Any:
        found = original(self)
        return evolve(found, state=TaskState.FAILED) if found.state is TaskState.RUNNING else found

    return [(KnownTask, "recorded_status", property(status))]


PLANTS = (
    commits_an_older_term, learner_counts, read_before_own_entry, unknown_told_as_not_made, drain_ignored,
    restarted_without_delay, newcomer_unnoticed, other_label_ignored, told_done_too_early, adoption_gives_up,
    updates_all_at_once, nodes_not_awaited,
)  # fmt: skip
