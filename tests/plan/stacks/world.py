"""Provides a test world that deploys stacks the way the `stacks` actor does, and builders for a small application."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.model.changes import Transaction, Update
from swarm.model.ids import NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.reports.releases import DeployResult
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    FileReference,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    StartCondition,
    TaskSpec,
)
from swarm.model.stacks import FailurePolicy, Release, ReleaseKind, StackDeclaration, StackFile
from swarm.model.states import FileKind, RestartCondition
from swarm.model.users import User
from swarm.plan.base import Planner
from swarm.plan.requests.services import update_service
from swarm.plan.slices import run_to_completion
from swarm.plan.stacks import validation
from swarm.plan.stacks.planner import ReleasesPlanner
from tests.plan.world import CountingIds, World, planners

LABELS = {STACK_LABEL: "shop"}
OPERATOR = "a"
"""The author of requests by default: an operator on node `a`."""
PASSWORD = FileReference(FileKind.SECRET, "shop_pw")


def service(name: str, image: str, *after: str, replicas: int = 1, files: Any = (), **fields: Any) -> ServiceSpec:
    """Build the spec of `shop_NAME`. It waits for `migrate` to complete, and for any other dependency to start."""
    conditions = {"migrate": StartCondition.COMPLETED}
    needs = tuple([Dependency(f"shop_{other}", conditions.get(other, StartCondition.STARTED)) for other in after])
    task = TaskSpec(ContainerSpec(image), files=files, **fields.pop("task", {}))
    return ServiceSpec(
        f"shop_{name}", task, **{"mode": Replicated(replicas), "labels": LABELS, "after": needs, **fields}
    )


def job(name: str, image: str, *after: str, **fields: Any) -> ServiceSpec:
    """Build the spec of a job that is not restarted."""
    return service(
        name, image, *after, mode=ReplicatedJob(), task={"restart": RestartPolicy(RestartCondition.NONE)}, **fields
    )


def secret(data: bytes, name: str = "shop_pw") -> StackFile:
    return StackFile(FileKind.SECRET, name, data, LABELS)


def declare(*services: ServiceSpec, **fields: Any) -> StackDeclaration:
    return StackDeclaration("shop", services=services, **fields)


def shop(version: int, *, db: str = "db:1", password: bytes = b"one", **web: Any) -> StackDeclaration:
    """Declare a database, a migration, two web replicas, and a worker that starts after them."""
    return declare(
        service("db", db),
        job("migrate", f"migrate:{version}", "db", files=(PASSWORD,)),
        service("web", f"web:{version}", "migrate", replicas=2, files=(PASSWORD,), **web),
        service("worker", f"worker:{version}", "web"),
        files=(secret(password),),
    )


class StackWorld(World):
    """A world with the `releases` planner and two nodes that run containers."""

    def __init__(self, *more: Planner[Any]) -> None:
        super().__init__(all=[*planners(), ReleasesPlanner(), *more])
        self.ids = CountingIds("r")
        for name in "ab":
            self.add_node(name, executors=("docker",))

    def deploy(
        self,
        declaration: StackDeclaration,
        on_failure: FailurePolicy = FailurePolicy.AUTO,
        *,
        prune: bool = False,
        author: str = OPERATOR,
        plan_only: bool = False,
        checks: validation.RequestChecks = validation.RequestChecks(),  # noqa: B008  # frozen
        **fields: Any,
    ) -> DeployResult:
        """Validate a deploy and store its release, without running the planners."""
        draft = Release(declaration.name, 0, ReleaseKind.DEPLOY, author, self.now, on_failure=on_failure, **fields)
        scratch = run_to_completion(validation.copy_store(self.store, draft.stack, author))
        proposal = run_to_completion(validation.propose_deploy(scratch, draft, declaration, prune, checks, self.ids))
        return proposal.result if plan_only else self._start(proposal)

    def roll_back_stack(self, number: int | None = None, author: str = OPERATOR, **fields: Any) -> DeployResult:
        """Validate a rollback and store its release, without running the planners."""
        draft = Release("shop", 0, ReleaseKind.ROLLBACK, author, self.now, **fields)
        scratch = run_to_completion(validation.copy_store(self.store, "shop", author))
        return self._start(
            run_to_completion(validation.propose_rollback(scratch, draft, number, validation.RequestChecks(), self.ids))
        )

    def _start(self, proposal: validation.Proposal) -> DeployResult:
        if (release := proposal.release) is not None:
            self.commit_all(validation.catch_up_history(self.store, release.stack, release.kind, self.now, self.ids))
            self.commit_all(validation.start_release(self.store, proposal, self.ids))
        return proposal.result

    def commit_all(self, transactions: tuple[Transaction, ...]) -> None:
        for transaction in transactions:
            self.commit(*transaction)

    def finish(self, seconds: float = 600.0) -> Release:
        """Run until the stack's release has ended, and return it."""
        self.pass_time(seconds, until=lambda: not self.release.is_running)
        assert not self.release.is_running, self.release
        return self.release

    def ship(self, declaration: StackDeclaration, *args: Any, **options: Any) -> Release:
        """Deploy a valid declaration, and return its release once it has ended."""
        assert self.deploy(declaration, *args, **options).problems == ()
        return self.finish()

    def edit(self, name: str, author: str = OPERATOR, **changes: Any) -> None:
        """Change a service outside a release. `image` stands for the container's image."""
        stored = self.service(f"shop_{name}")
        if image := changes.pop("image", ""):
            changes["task"] = evolve(stored.spec.task, runtime=ContainerSpec(image))
        spec = evolve(stored.spec, **changes)
        self.commit(*update_service(self.store, stored.id, stored.version, spec, NodeId(author), self.now))

    def set_users(self, *users: User) -> None:
        assert self.store.cluster is not None
        self.commit(Update(evolve(self.store.cluster, people=users)))

    @property
    def release(self) -> Release:
        release = self.store.stacks.get_latest_release("shop")
        assert release is not None
        return release

    def images(self, name: str) -> list[str]:
        """Return the images of a service's running tasks."""
        return self.programs(f"shop_{name}")

    def runs(self, name: str = "migrate") -> list[str]:
        """Return the image of each task that a job has had."""
        return [self.program(task) for task in self.tasks(f"shop_{name}")]

    def running_ids(self) -> set[str]:
        return {task.id for task in self.store.tasks() if task.is_up and task.job_iteration is None}

    def password_of(self, name: str) -> bytes:
        """Return the content of the secret that a service's new tasks receive."""
        file = self.store.files.resolve_reference(self.service(f"shop_{name}").spec.task.files[0])
        assert file is not None
        return file.data


def make_shop(**options: Any) -> StackWorld:
    """Return a world in which version 1 of the application is running as release 1."""
    world = StackWorld()
    assert world.ship(shop(1, **options)).error == ""
    return world


def list_steps(result: DeployResult) -> list[str]:
    return [f"{step.verb} {step.name}" for step in result.steps]
