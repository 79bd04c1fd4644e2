"""`svc why`, from a state to its words."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control.services.why import NODES_SHOWN, service_why
from swarm.model.specs import Global, Placement, ReplicatedJob, RestartPolicy, UpdateConfig
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.scheduler.planner import Scheduler
from swarm.wire.messages.control import ServiceWhy
from tests.plan.world import World, planners, spec


def world(nodes: str = "a b c") -> World:
    return World(nodes, all=[*planners(), Scheduler()])


def why(here: World, name: str = "web") -> ServiceWhy:
    return service_why(here.store, here.service(name), here.now)


def test_a_running_task_tells_why_it_is_there_and_what_moved_it_by_any_leader() -> None:
    here = world()
    here.create(spec(replicas=1, restart=RestartPolicy(delay_s=0)))
    here.run()
    (slot,) = why(here).slots
    assert slot.placed and slot.text.startswith("best of 3 suitable nodes")
    (task,) = here.running()
    here.set_node(task.node_id, availability=Availability.DRAIN)
    here.run()
    before = why(here)
    (slot,) = before.slots
    assert slot.text.startswith(f"replaces {task.id}: node {task.node_id} is being drained; best of 2 suitable nodes")
    here.new_leader()
    here.run()
    assert why(here) == before


def test_a_task_that_waits_tells_what_each_node_lacks_what_would_place_it_and_what_moved_it() -> None:
    here = world("a b")
    here.create(spec(replicas=1, placement=Placement(("node.hostname == a",)), restart=RestartPolicy(delay_s=0)))
    here.run()
    here.set_node("a", state=NodeState.DOWN)
    here.run()
    (waiting,) = (slot for slot in why(here).slots if not slot.placed)
    assert waiting.text.startswith("replaces t1: node a is lost; no suitable node (")
    assert waiting.nodes == ("a: is down", "b: needs node.hostname == a")
    assert waiting.advice == "node a is down: bring node a back"


def test_tasks_that_wait_for_the_same_are_explained_from_one_look_at_the_nodes() -> None:
    here = world(" ".join(f"n{number}" for number in range(NODES_SHOWN + 5)))
    here.create(spec(replicas=40, placement=Placement(("node.labels.zone == z",))))
    here.run()
    slots = why(here).slots
    assert len(slots) == 40 and len({slot.nodes for slot in slots}) == 1
    assert slots[0].nodes == (f"n0, n1, n2, n3, n4 and {NODES_SHOWN} more: needs node.labels.zone == z",)
    assert "--label-add zone=z" in slots[0].advice


def test_nodes_that_have_none_of_a_global_service_say_why() -> None:
    here = world()
    here.label_node("a", zone="z")
    here.set_node("c", availability=Availability.PAUSE)
    here.create(spec(mode=Global(), placement=Placement(("node.labels.zone != y",))))
    here.run()
    here.label_node("b", zone="y")
    here.run()
    assert set(why(here).notes) == {"none on c: is paused", "none on b: needs node.labels.zone != y"}


def test_what_holds_up_the_service_as_a_whole_is_said() -> None:
    here = world()
    here.create(spec("idle", mode=ReplicatedJob(0, 3)))
    here.create(spec(replicas=2, update=UpdateConfig(monitor_s=5)))
    here.run()
    assert why(here, "idle").notes == ("nothing starts: --max-concurrent is 0",)
    here.broken.add("2")
    here.declare(spec(replicas=2, version="2", update=UpdateConfig(monitor_s=5)))
    here.run()
    (note,) = why(here).notes
    assert note.startswith("update paused: task ") and "exit code 1" in note


def test_a_slot_that_gave_up_says_what_ended_it_and_slot_0_of_a_job_is_called_by_its_number() -> None:
    here = world()
    here.broken.add("1")
    here.create(spec("job", mode=ReplicatedJob(1, 1), restart=RestartPolicy(delay_s=0, max_attempts=1)))
    here.run()
    (slot,) = why(here, "job").slots
    assert slot.task.task.status.state is TaskState.FAILED
    assert "it was restarted 1 of at most 1 times" in slot.text
    assert slot.task.name == "job.0"


def test_a_task_whose_node_is_not_heard_says_so() -> None:
    """It was `assigned on b: best of 2 suitable nodes`, for as long as b was away."""
    here = world("a b")
    here.create(evolve(spec(replicas=2), replace_after_s=60))
    here.run()
    here.set_node("b", state=NodeState.DISCONNECTED)
    here.run()
    told = {slot.task.task.node_id: slot.text.partition(";")[0] for slot in why(here).slots}
    assert (
        told["b"]
        == "its node is disconnected: the task's present state is unknown, and it is replaced if that lasts (--replace-after)"
    )
    assert told["a"].startswith("best of")


def test_a_task_that_waits_for_its_restart_delay_says_when_it_starts() -> None:
    here = world("a")
    here.broken = {"1"}
    here.create(spec())
    here.pass_time(40)
    (slot,) = why(here).slots
    assert slot.text.startswith("starts in 10 s, after its restart delay")
