"""Tests the resource quotas of deployers."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control.users import apply_user_request, describe_stack_overlaps, describe_user
from swarm.commands.users.users import describe_quota, parse_quota
from swarm.model.changes import Advance, Delete, Kind, Update
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import UpdateStatus
from swarm.model.specs import (
    Autoscale,
    CronSchedule,
    Global,
    MetricKind,
    OverlapPolicy,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    ScaleMetric,
)
from swarm.model.states import TaskState, UpdateState
from swarm.model.users import Quota, User, UserRole
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.users import WriteUser
from tests.plan.requests.deployers import ADMIN, ANNA, DEPLOYER, Cluster, build
from tests.plan.requests.world import NOW

GIB, CORE = 1 << 30, 10**9


def spec_with_limits(name="shop_web", replicas=1, *, cpu=0, memory=0, reserved=0, **service):
    resources = ResourceRequirements(Resources(cpu * CORE, memory * GIB), Resources(0, reserved * GIB))
    return build(name, task={"resources": resources}, service={"mode": Replicated(replicas), **service})


def cluster_with_quota(text):
    return Cluster(evolve(ANNA, quota=parse_quota(text)))


@pytest.mark.parametrize(
    ("quota", "spec", "text"),
    [
        ("tasks=5", spec_with_limits(replicas=4), "6 tasks, but the quota is 5"),
        (
            "tasks=5",
            spec_with_limits(autoscale=Autoscale(1, 4, (ScaleMetric(MetricKind.MEMORY, 50),)), memory=1),
            "6 tasks",
        ),
        ("tasks=5", spec_with_limits(mode=Global()), "6 tasks"),
        ("tasks=5", spec_with_limits(mode=ReplicatedJob(4, 9)), "6 tasks"),
        (
            "tasks=5",
            spec_with_limits(mode=ReplicatedJob(), schedule=CronSchedule("@daily", overlap=OverlapPolicy.ALLOW)),
            "102 tasks",
        ),
        ("cpu=4", spec_with_limits(cpu=3), "5 CPU, but the quota is 4"),
        ("memory=4G", spec_with_limits(mode=Global(), reserved=1), "6 GiB of memory, but the quota is 4 GiB"),
        (
            "cpu=4,memory=4G",
            spec_with_limits(cpu=1),
            "has a quota for memory, so service shop_web must set a resource limit",
        ),
    ],
)
def test_service_beyond_the_quota_is_refused(quota, spec, text):
    cluster = cluster_with_quota(quota)
    for number in range(4):
        cluster.node(f"w{number}")
    cluster.deploy(ADMIN, spec_with_limits("blog_web", 50, cpu=1, memory=1))
    cluster.deploy(DEPLOYER, spec_with_limits("shop_db", 2, cpu=1, memory=1))
    with pytest.raises(SwarmError, match=text):
        cluster.deploy(DEPLOYER, spec)
    cluster.deploy(DEPLOYER, spec_with_limits(replicas=2, cpu=1, memory=1))


def test_user_above_the_quota_can_update_and_scale_down_only():
    cluster = cluster_with_quota("tasks=2,memory=1G")
    cluster.deploy(ADMIN, spec_with_limits(replicas=9))
    cluster.deploy(DEPLOYER, build(image="nginx:2", service={"mode": Replicated(8)}))
    assert cluster.get_spec().confinement.capped == ("memory",)
    with pytest.raises(SwarmError, match="quota"):
        cluster.roll_back(DEPLOYER)


@pytest.mark.parametrize("holder", ["running task", "previous revision"])
def test_stalled_update_does_not_free_the_quota(holder):
    cluster = cluster_with_quota("memory=4G")
    cluster.deploy(DEPLOYER, spec_with_limits(memory=4))
    id = cluster.store.get_service_by_name("shop_web").id
    if holder == "running task":
        cluster.status(cluster.task(id, 1), TaskState.RUNNING)
    cluster.deploy(DEPLOYER, spec_with_limits(memory=1))
    if holder == "previous revision":
        cluster.apply((Update(evolve(cluster.store.service(id), update_status=UpdateStatus(UpdateState.UPDATING))),))
    with pytest.raises(SwarmError, match="5 GiB"):
        cluster.deploy(DEPLOYER, spec_with_limits("shop_more", memory=1))


def test_usage_is_shown_beside_the_quota():
    cluster = cluster_with_quota("cpu=4,memory=8G,tasks=50")
    cluster.deploy(DEPLOYER, spec_with_limits(replicas=3, cpu=1, memory=1))
    shown = describe_user(cluster.store, cluster.store.cluster.people[0], NOW)
    assert describe_quota(shown) == "quota: 3 of 4 CPU, 3 GiB of 8 GiB memory, 3 of 50 tasks"


@pytest.mark.parametrize("text", ["", "cpu", "cpu=", "disk=1G", "tasks=1,tasks=2", "tasks=-1", "tasks=1.5", "cpu=nan"])
def test_malformed_quota_is_refused(text):
    with pytest.raises(ValueError):
        parse_quota(text)


def test_quota_is_kept_replaced_and_removed():
    def write(person, **fields):
        return apply_user_request((person,), WriteUser("anna", is_new=False, **fields), NOW, "m1")

    anna = write(ANNA, quota=Quota(tasks=0))
    assert write(anna, has_power=True).quota == Quota(tasks=0)
    assert write(anna, quota=parse_quota("none")).quota is None
    assert write(anna, access=UserRole.ADMIN, stacks=()).quota is None
    for person, quota in ((User("anna"), Quota(tasks=1)), (ANNA, Quota(tasks=-1))):
        with pytest.raises(SwarmError, match="quota"):
            write(person, quota=quota)


def test_overlapping_stacks_cause_a_warning():
    cluster = Cluster()
    cluster.deploy(ADMIN, build("blog_old_web", service={"labels": {STACK_LABEL: "blog_old"}}))

    def warn(stack):
        return [*describe_stack_overlaps(cluster.store, User("bob", UserRole.DEPLOYER, (stack,)), (stack,))]

    assert warn("shop_blog") == [
        "stack shop_blog is part of stack shop of anna, whose deployers may change both stacks"
    ]
    assert warn("blog") == ["stack blog includes stack blog_old, so bob may also change stack blog_old"]
    assert warn("shop") == warn("shopping") == []


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("grace_s", [10, 1e7])
def test_task_that_is_slow_to_stop_still_counts_toward_the_quota(is_removed, grace_s):
    cluster = cluster_with_quota("tasks=1")
    cluster.deploy(DEPLOYER, build(stop_grace_s=grace_s))
    id = cluster.store.get_service_by_name("shop_web").id
    task = cluster.task(id, 1)
    cluster.status(task, TaskState.RUNNING)
    if is_removed:
        cluster.apply((Delete(Kind.SERVICE, id),))
    else:
        cluster.deploy(DEPLOYER, build(stop_grace_s=grace_s, service={"mode": Replicated(0)}))
        cluster.apply((Advance(task, desired=TaskState.REMOVE),))
    if grace_s > 60:
        with pytest.raises(SwarmError, match="2 tasks"):
            cluster.deploy(DEPLOYER, build())
        cluster.status(task, TaskState.SHUTDOWN)
    cluster.deploy(DEPLOYER, build())


@pytest.mark.parametrize("overlap", [OverlapPolicy.SKIP, OverlapPolicy.ALLOW])
def test_running_tasks_of_a_job_count_after_its_concurrency_is_lowered(overlap):
    cluster = cluster_with_quota("tasks=4")
    job = spec_with_limits("shop_job", mode=ReplicatedJob(4, 4), schedule=CronSchedule("@daily", overlap=overlap))
    cluster.deploy(ADMIN, job)
    id = cluster.store.get_service_by_name("shop_job").id
    tasks = [cluster.task(id, slot, job_iteration=0, desired=TaskState.COMPLETE) for slot in range(4)]
    for task in tasks:
        cluster.status(task, TaskState.RUNNING)
    cluster.deploy(DEPLOYER, evolve(job, mode=ReplicatedJob(1, 4), schedule=CronSchedule("@daily")))
    with pytest.raises(SwarmError, match="7 tasks"):
        cluster.deploy(DEPLOYER, spec_with_limits(replicas=3))
    for task in tasks:
        cluster.status(task, TaskState.COMPLETE)
    cluster.deploy(DEPLOYER, spec_with_limits(replicas=3))
