"""Converts a process service's spec into launch parameters: program, arguments, environment, user, directory, and limits.

Mistakes in the spec are detected here, before anything is started, and reported with a specific error. This module
inspects the host (accounts, PATH) but changes nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from posixpath import dirname

from swarm.classes import frozen
from swarm.executors.base import CommandError, ExecutorError, Workload
from swarm.executors.process.record import EXIT_CODE_NOT_EXECUTABLE, EXIT_CODE_NOT_FOUND
from swarm.executors.process.shim import JOIN_CGROUPS_SCRIPT, PRIVATE_VARIABLE_PREFIX, SHELL, SWITCH_USER_SCRIPT
from swarm.model.specs import NANO_CPUS_PER_CORE, STOP_GRACE_S, GenericResource, ProcessSpec
from swarm.model.states import FileKind
from swarm.ports.probes import Probe
from swarm.ports.storage import disk
from swarm.ports.system import accounts, processes

INHERITED_VARIABLES = ("PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ")
"""The variables that a task inherits from the agent's environment: search path, locale, and time zone. The agent's
secrets are never passed on.
"""
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TASK_ID_VARIABLE = "SWARM_TASK_ID"
"""The environment variable that holds the task ID. It also identifies a task's processes after they have left its session."""
ENV_PROGRAM = "/usr/bin/env"
DIRECTORY_VARIABLES = {FileKind.SECRET: "CREDENTIALS_DIRECTORY", FileKind.CONFIG: "CONFIGURATION_DIRECTORY"}
"""The environment variables that point to a task's secrets and configs directories. They use systemd's names, which
many programs recognize.
"""


@frozen
class LaunchParameters:
    """The validated parameters for starting one process task."""

    command: tuple[str, ...]
    """The absolute path of the program, followed by its arguments."""
    env: Mapping[str, str]
    directory: str
    """The working directory, or an empty string for the task's scratch directory."""
    account: accounts.Account | None
    """The account to run as, or None for the node's own account."""
    stop_signal: int
    stop_grace_s: float
    open_files: int = 0
    """The soft limit on open files. 0 keeps the node's own limit."""
    limit_nano_cpus: int = 0
    limit_memory_bytes: int = 0
    limit_pids: int = 0
    limit_swap_bytes: int | None = None

    @property
    def switch_user(self) -> tuple[str, ...]:
        """The command prefix that switches to the task's user. Empty if no switch is needed."""
        return _build_switch_user_prefix(self.account)


def prepare_launch(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], scratch: str, open_files: int = 0
) -> LaunchParameters:
    """Validate a task whose placeholders have been expanded, and return its launch parameters.

    `scratch` is the task's default working directory. Raises `ExecutorError` if the task cannot be started on this
    node.
    """
    if not spec.command or not spec.command[0]:
        raise ExecutorError("the service has no command")
    for text in (*spec.command, *spec.env, spec.dir, spec.user):
        if "\0" in text:
            raise ExecutorError(
                f"{text!r} contains a NUL character, which is not allowed in a command or an environment variable"
            )
    account = _resolve_account(spec.user)
    env = _build_environment(workload, spec, node_env, account)
    directory = _validate_working_directory(spec.dir)
    program = _find_program(spec.command[0], env["PATH"], directory or scratch, is_other_user=account is not None)
    limits = workload.spec.task.resources.limits
    if limits.nano_cpus < 0 or limits.memory_bytes < 0:
        raise ExecutorError("a resource limit cannot be negative")
    return LaunchParameters(
        command=_wrap_with_env_program((program, *spec.command[1:]), env),
        env={name: value for name, value in env.items() if _is_shell_variable_name(name)},
        directory=directory,
        account=account,
        stop_signal=parse_stop_signal(spec.stop_signal),
        stop_grace_s=STOP_GRACE_S if spec.stop_grace_s is None else max(0.0, spec.stop_grace_s),
        open_files=open_files,
        limit_nano_cpus=limits.nano_cpus,
        limit_memory_bytes=limits.memory_bytes,
        limit_pids=workload.spec.task.resources.pids_limit,
        limit_swap_bytes=workload.spec.task.resources.swap_bytes,
    )


def prepare_check(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], scratch: str, groups: Sequence[str]
) -> Probe:
    """Prepare one run of the task's health check, with the task's user, environment, and cgroups. Raises
    `ExecutorError` if that is not possible.
    """
    test = () if spec.health is None else spec.health.test
    command = (SHELL, "-c", *test[1:]) if test[:1] == ("CMD-SHELL",) else test[1:]
    account = _resolve_account(spec.user)
    env = _build_environment(workload, spec, node_env, account)
    directory = _validate_working_directory(spec.dir) or scratch
    if not groups:
        return Probe(command, env, directory, account)
    joining = (SHELL, "-c", JOIN_CGROUPS_SCRIPT, SHELL, str(len(groups)), *groups)
    return Probe((*joining, *_build_run_as_prefix(account), *command), env, directory)


@frozen
class ExecParameters:
    """The parameters for starting an exec process alongside a task."""

    command: tuple[str, ...]
    env: Mapping[str, str]
    directory: str
    user_id: int
    """The ID of the user to run as, or -1 for the node's own user."""


def prepare_exec(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], scratch: str, command: Sequence[str]
) -> ExecParameters:
    """Return the parameters for an exec process. The process is started by root, joins the task's cgroups, and runs
    with the task's user and environment. Raises `ExecutorError` if the parameters cannot be determined.
    """
    account = _resolve_account(spec.user)
    env = _build_environment(workload, spec, node_env, account)
    switching = (SHELL, "-c", 'exec "$@" 8>&2', SHELL, *_build_run_as_prefix(account)) if account else ()
    user_id = -1 if account is None else account.user_id
    return ExecParameters((*switching, *command), env, _validate_working_directory(spec.dir) or scratch, user_id)


def _build_run_as_prefix(account: accounts.Account | None) -> tuple[str, ...]:
    """Return a command prefix that switches to the account and runs the remaining arguments through a shell, which
    searches PATH.
    """
    return (*_build_switch_user_prefix(account), SHELL, "-c", 'exec "$@"', SHELL) if account else ()


def _build_switch_user_prefix(account: accounts.Account | None) -> tuple[str, ...]:
    if account is None:
        return ()
    groups = ",".join(map(str, account.groups))
    return (sys.executable, "-I", "-S", "-c", SWITCH_USER_SCRIPT, str(account.user_id), str(account.group_id), groups)


def parse_stop_signal(name: str) -> int:
    """Return the number of a spec's stop signal, defaulting to SIGTERM. Raises `ExecutorError` for an unknown signal."""
    try:
        return processes.parse_signal(name or "SIGTERM")
    except ValueError as error:
        raise ExecutorError(f"invalid stop signal: {error}") from None


def format_generic_resource(resource: GenericResource) -> str:
    """Return the value that a task receives for a generic resource: the names of the assigned items, or the amount if
    the resource has no named items.
    """
    return ",".join(resource.items) if resource.items else str(resource.amount)


def format_cores(nano_cpus: int) -> str:
    """Format a CPU amount the way users write it, such as `0.5` or `2`."""
    return f"{nano_cpus / NANO_CPUS_PER_CORE:g}"


def _resolve_account(user: str) -> accounts.Account | None:
    """Return the account to switch to, or None if it is the node's own."""
    if not user:
        return None
    try:
        account = accounts.resolve_account(user)
    except accounts.AccountError as error:
        raise ExecutorError(str(error)) from None
    if accounts.can_switch_user():
        return account
    node_account = accounts.get_current_account()
    if (account.user_id, account.group_id) == (node_account.user_id, node_account.group_id):
        return None
    raise ExecutorError(
        f"this node runs as {node_account.name or node_account.user_id} and is not permitted to start a task as {user}; run the "
        "node as root, or do not specify a user for the service"
    )


def _build_environment(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], account: accounts.Account | None
) -> dict[str, str]:
    account = account or accounts.get_current_account()
    env = {name: node_env[name] for name in INHERITED_VARIABLES if name in node_env}
    env.setdefault("PATH", DEFAULT_PATH)
    env |= {"HOME": account.home, "USER": account.name or str(account.user_id), "SHELL": account.shell}
    env["LOGNAME"] = env["USER"]
    for resource in workload.generic:
        env[f"SWARM_RESOURCE_{resource.kind.upper()}"] = format_generic_resource(resource)
    for use in workload.spec.task.files:
        env[DIRECTORY_VARIABLES[use.kind]] = dirname(workload.path_of(use))
    for entry in spec.env:
        name, equals, value = entry.partition("=")
        if not name:
            raise ExecutorError(f"environment entry {entry!r} has no variable name; use the form NAME=VALUE")
        if equals:
            env[name] = value
        else:
            env.pop(name, None)
    return env | {
        TASK_ID_VARIABLE: workload.task_id,
        "SWARM_TASK_NAME": workload.name,
        "SWARM_TASK_SLOT": workload.spec.format_task_suffix(workload.slot, workload.node_id),
        "SWARM_SERVICE_NAME": workload.spec.name,
        "SWARM_NODE_ID": workload.node_id,
    }


def _validate_working_directory(directory: str) -> str:
    if not directory:
        return ""
    if not directory.startswith("/"):
        raise ExecutorError(f"directory {directory!r} must be an absolute path")
    if not disk.is_directory(directory):
        raise ExecutorError(f"directory {directory} does not exist on this node or is not a directory")
    if not disk.can_enter_directory(directory):
        raise ExecutorError(f"this node cannot access directory {directory}: permission denied")
    return directory


def _find_program(name: str, path: str, directory: str, *, is_other_user: bool) -> str:
    """Return the absolute path of the program. If the task runs as another user, a missing execute permission is
    detected only when the program is executed.
    """
    usable = disk.is_file if is_other_user else disk.is_executable
    if "/" in name:
        program_path = name if name.startswith("/") else f"{directory}/{name}"
        if disk.is_directory(program_path):
            raise CommandError(f"command {name} is a directory", EXIT_CODE_NOT_EXECUTABLE)
        if not disk.is_file(program_path):
            raise CommandError(f"command {name} does not exist on this node", EXIT_CODE_NOT_FOUND)
        if not usable(program_path):
            raise CommandError(f"command {name} is not executable: permission denied", EXIT_CODE_NOT_EXECUTABLE)
        return program_path
    candidates = [f"{folder or '.'}/{name}" for folder in path.split(":")]
    for candidate in candidates:
        if candidate.startswith("/") and usable(candidate):
            return candidate
    if any(disk.is_file(candidate) for candidate in candidates):
        raise CommandError(f"command {name!r} is not executable: permission denied", EXIT_CODE_NOT_EXECUTABLE)
    text = f"command {name!r} was not found on this node: specify its full path, or an image with --image"
    raise CommandError(text, EXIT_CODE_NOT_FOUND)


def _wrap_with_env_program(command: tuple[str, ...], env: Mapping[str, str]) -> tuple[str, ...]:
    """Return the command, prefixed with env(1) if the shell would drop any of the environment variables. Shells drop
    variables whose names are not valid identifiers, such as `a.b`, and the supervising shell unsets its own private
    variables.
    """
    odd = [f"{name}={value}" for name, value in env.items() if not _is_shell_variable_name(name)]
    return (ENV_PROGRAM, *odd, *command) if odd else command


def _is_shell_variable_name(name: str) -> bool:
    return name.isascii() and name.isidentifier() and not name.startswith(PRIVATE_VARIABLE_PREFIX)
