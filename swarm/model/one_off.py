"""Defines one-off tasks, which `swarm run` starts with a service's spec and another command.

A one-off task refers to a revision of its service like any other task, but it is not a replica. The store keeps it out
of the service's slots, so the planners that count or replace replicas never see it. The command and its environment
(`OneOffSpec`) are not stored. They travel from the client to the task's node, so the task cannot start without its
client, and a password in `--env` never reaches the Raft log. A detached task starts in the same way, and only then
stops depending on its client.
"""

from __future__ import annotations

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.backups.verification import VerificationTask
from swarm.model.features import Feature, Reader, class_since, since, ungated
from swarm.model.ids import NodeId
from swarm.model.restrictions import Unrestricted
from swarm.model.sandbox import build_sandbox_spec
from swarm.model.specs import ContainerSpec, HealthCheck, LogDriver, ProcessSpec, Replicated, ServiceSpec
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Redacted, Shown, Withheld

ONE_OFF_NAME_SUFFIX = "run"
"""The text that replaces the slot number in a one-off task's name, as in `web.run`."""
ONE_OFF_STOP_GRACE_S_MAX = 60.0
"""The longest grace period of a one-off task, in seconds. It limits how long the task can outlive its client."""
ONE_OFF_CONTAINER_LABELS = {"traefik.enable": "false"}
"""The labels that replace the service's container labels, by which proxies and monitors discover containers."""
EXEC_FAILURE_EXIT_CODES = (126, 127)
"""The exit codes for a command that cannot be executed and for one that is not found, as in a shell or `docker run`."""
EXIT_CODE_DETAIL = "exit_code"
"""The key in `SwarmError.details` for one of `EXEC_FAILURE_EXIT_CODES`, with which `swarm run` then exits."""
_NO_HEALTH_CHECK = HealthCheck(("NONE",))
_NO_LOG_DRIVER = LogDriver("none")
_DEFAULT_TERM_ENTRY = "TERM=xterm"


@frozen(weakref_slot=False)
class OneOff:
    """The stored record that marks a task as a one-off task."""

    by: Shown[NodeId]
    """The user who started the task, or the node on which an operator started it."""
    text: Redacted[str] = ""
    """The command, shortened and with credentials masked. Empty if the task runs the service's own command."""
    renewals: Shown[int] = 0
    """The number of times that the client's manager has renewed the task's lease. See `plan/one_off.py`."""
    is_detached: Shown[bool] = field(default=False, metadata=since(Feature.DETACHED_RUNS, needs=Reader.NODE))
    """Whether the task outlives its client once it has started. Its output is logged, and its record is kept."""
    verification: Withheld[VerificationTask | None] = field(
        default=None, metadata=since(Feature.VERIFICATION, needs=Reader.NODE)
    )
    """Set if the task verifies a backup. It has no client, and the `verifications` planner removes it."""
    credential: Withheld[str] = field(default="", metadata=ungated("revoking a token then only names the task"))
    """The login or access token with which a user started a detached task, as `token/ID`. Empty if it is not known."""

    @property
    def feature(self) -> Feature:
        """The feature that the managers and the task's node must support."""
        if self.verification is not None:
            return Feature.VERIFICATION
        return Feature.DETACHED_RUNS if self.is_detached else Feature.ONE_OFF_TASKS


@class_since(Feature.ONE_OFF_TASKS)
@union_tag("OneOff")
@frozen
class OneOffSpec:
    """The command of a one-off task, and its other overrides. Empty fields default to the service's settings."""

    command: Unrestricted[tuple[str, ...]] = ()
    has_terminal: Unrestricted[bool] = False
    has_input: Unrestricted[bool] = False
    user: Unrestricted[str] = ""
    dir: Unrestricted[str] = ""
    env: Unrestricted[tuple[str, ...]] = field(default=(), repr=False)
    """Additional environment variables, as `NAME=value`."""
    entrypoint: Unrestricted[tuple[str, ...]] = ()
    """The replacement for the entrypoint. `NO_ENTRYPOINT` removes it."""
    rows: Unrestricted[int] = 0
    columns: Unrestricted[int] = 0
    """The initial width of the terminal (`rows` is the height), or 0 if unknown."""
    slot: Unrestricted[str] = ""
    """The slot whose volumes and placeholders the task gets, or a node's name for a global service."""
    is_detached: Unrestricted[bool] = field(default=False, metadata=since(Feature.DETACHED_RUNS, needs=Reader.NODE))
    """Whether the client leaves once the task has started. Such a task has no input and no terminal."""


def build_one_off_spec(spec: ServiceSpec, one_off: OneOff | None = None) -> ServiceSpec:
    """Return the spec of a service's one-off tasks: no published ports, health check, dependencies or replica limit.

    The task of a verification gets an isolated spec instead.
    """
    if one_off is not None and one_off.verification is not None:
        return build_sandbox_spec(spec, one_off.verification)
    runtime = spec.task.runtime
    if isinstance(runtime, ContainerSpec | ProcessSpec):
        grace_s = runtime.stop_grace_s and min(runtime.stop_grace_s, ONE_OFF_STOP_GRACE_S_MAX)
        health = _NO_HEALTH_CHECK if isinstance(runtime, ContainerSpec) else None
        runtime = evolve(runtime, health=health, stop_grace_s=grace_s)
    task = evolve(spec.task, runtime=runtime, placement=evolve(spec.task.placement, max_replicas=0))
    mode = Replicated(1) if isinstance(spec.mode, Replicated) else spec.mode
    return evolve(
        spec, task=task, mode=mode, ports=(), routes=(), after=(), schedule=None, autoscale=None, members=None
    )


def apply_overrides(spec: ServiceSpec, overrides: OneOffSpec) -> ServiceSpec:
    """Return the spec with the client's command, environment, user and directory, as `docker compose run` applies them.

    The placeholders in `spec` must already be expanded, so that braces in the client's text stay as they are.
    """
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec | ProcessSpec):
        return spec
    user, directory, env = overrides.user or runtime.user, overrides.dir or runtime.dir, (*runtime.env, *overrides.env)
    if isinstance(runtime, ProcessSpec):
        command = (*filter(None, overrides.entrypoint[:1]), *overrides.entrypoint[1:], *overrides.command)
        env = (_DEFAULT_TERM_ENTRY, *env) if overrides.has_terminal else env
        process = evolve(runtime, command=command or runtime.command, env=env, user=user, dir=directory)
        return evolve(spec, task=evolve(spec.task, runtime=process))
    container = evolve(
        runtime,
        command=overrides.entrypoint or runtime.command,
        args=overrides.command if overrides.command or overrides.entrypoint else runtime.args,
        env=env,
        user=user,
        dir=directory,
        tty=overrides.has_terminal,
        open_stdin=overrides.has_input,
        labels=ONE_OFF_CONTAINER_LABELS,
    )
    # A client's output may be a database dump, which must neither fill the node's disk nor reach a log collector.
    log_driver = spec.task.log_driver if overrides.is_detached else _NO_LOG_DRIVER
    return evolve(spec, task=evolve(spec.task, runtime=container, log_driver=log_driver))
