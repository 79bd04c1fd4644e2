"""Turns a process service's spec into what is started: program, arguments, environment, user, directory, limits.

All mistakes that a user can make are found here, before anything is started, and the error names them. This module
inspects the machine (accounts, PATH) and changes nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from posixpath import dirname

from attrs import frozen

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.process.shim import JOIN_GROUPS, PRIVATE_PREFIX, SHELL, SWITCH_USER
from swarm.model.specs import NANO_CPUS_PER_CORE, STOP_GRACE_S, GenericResource, ProcessSpec
from swarm.model.states import FileKind
from swarm.ports.probes import Probe
from swarm.ports.storage import disk
from swarm.ports.system import accounts, processes

INHERITED_VARIABLES = ("PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ")
"""The variables that a task gets from the agent's environment: the search path, language and time zone. Never its
secrets."""
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TASK_ID_VARIABLE = "SWARM_TASK_ID"
"""Also identifies a task's processes after they have left its session."""
ENV_PROGRAM = "/usr/bin/env"
DIRECTORY_VARIABLES = {FileKind.SECRET: "CREDENTIALS_DIRECTORY", FileKind.CONFIG: "CONFIGURATION_DIRECTORY"}
"""Variables with the directories of a task's secrets and configs. The names are systemd's, which programs know."""


@frozen
class Launch:
    """One process task, checked and ready to start."""

    command: tuple[str, ...]
    """The program as an absolute path, then its arguments."""
    env: Mapping[str, str]
    directory: str
    """Empty for the task's own directory."""
    account: accounts.Account | None
    """None for the node's own account."""
    stop_signal: int
    stop_grace_s: float
    open_files: int = 0
    """The soft limit of open files; 0 keeps the node's own."""
    limit_nano_cpus: int = 0
    limit_memory_bytes: int = 0
    limit_pids: int = 0
    limit_swap_bytes: int | None = None

    @property
    def switch_user(self) -> tuple[str, ...]:
        """A command that switches to the task's user and then runs the task's command. Empty when none is needed."""
        return _switch_to(self.account)


def prepare_launch(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], scratch: str, open_files: int = 0
) -> Launch:
    """Prepare the start of a task whose placeholders are expanded. Raises `ExecutorError`. `scratch` is the task's own
    directory."""
    if not spec.command or not spec.command[0]:
        raise ExecutorError("the service has no command")
    for text in (*spec.command, *spec.env, spec.dir, spec.user):
        if "\0" in text:
            raise ExecutorError(f"{text!r} holds a NUL character, which no command or variable can")
    account = _account(spec.user)
    env = _environment(workload, spec, node_env, account)
    directory = _directory(spec.dir)
    program = _find_program(spec.command[0], env["PATH"], directory or scratch, is_other_user=account is not None)
    limits = workload.spec.task.resources.limits
    if limits.nano_cpus < 0 or limits.memory_bytes < 0:
        raise ExecutorError("a limit cannot be negative")
    return Launch(
        command=_with_odd_variables((program, *spec.command[1:]), env),
        env={name: value for name, value in env.items() if _is_shell_name(name)},
        directory=directory,
        account=account,
        stop_signal=stop_signal_number(spec.stop_signal),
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
    """Prepare a run of the task's health check, with the task's user and environment and in its control groups. Raises
    `ExecutorError`."""
    test = () if spec.health is None else spec.health.test
    command = (SHELL, "-c", *test[1:]) if test[:1] == ("CMD-SHELL",) else test[1:]
    account = _account(spec.user)
    env = _environment(workload, spec, node_env, account)
    directory = _directory(spec.dir) or scratch
    if not groups:
        return Probe(command, env, directory, account)
    joining = (SHELL, "-c", JOIN_GROUPS, SHELL, str(len(groups)), *groups)
    return Probe((*joining, *_as_user(account), *command), env, directory)


@frozen
class Beside:
    """What a program beside a task is started with."""

    command: tuple[str, ...]
    env: Mapping[str, str]
    directory: str
    user_id: int
    """-1 for the node's own user."""


def prepare_beside(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], scratch: str, command: Sequence[str]
) -> Beside:
    """Prepare a program that root starts in the task's control groups, with the task's user and environment. Raises
    `ExecutorError`."""
    account = _account(spec.user)
    env = _environment(workload, spec, node_env, account)
    switching = (SHELL, "-c", 'exec "$@" 8>&2', SHELL, *_as_user(account)) if account else ()
    user_id = -1 if account is None else account.user_id
    return Beside((*switching, *command), env, _directory(spec.dir) or scratch, user_id)


def _as_user(account: accounts.Account | None) -> tuple[str, ...]:
    """A command that switches to the user and runs the rest, which a shell finds in PATH."""
    return (*_switch_to(account), SHELL, "-c", 'exec "$@"', SHELL) if account else ()


def _switch_to(account: accounts.Account | None) -> tuple[str, ...]:
    if account is None:
        return ()
    groups = ",".join(map(str, account.groups))
    return (sys.executable, "-I", "-S", "-c", SWITCH_USER, str(account.user_id), str(account.group_id), groups)


def stop_signal_number(name: str) -> int:
    """The number of a spec's stop signal, or of SIGTERM when it names none. Raises `ExecutorError`."""
    try:
        return processes.signal_number(name or "SIGTERM")
    except ValueError as error:
        raise ExecutorError(f"stop signal: {error}") from None


def resource_text(resource: GenericResource) -> str:
    """The value that a task gets for a user-defined resource: its items, or the amount."""
    return ",".join(resource.items) if resource.items else str(resource.amount)


def cores(nano_cpus: int) -> str:
    """A number of CPUs as users write it: `0.5`, `2`."""
    return f"{nano_cpus / NANO_CPUS_PER_CORE:g}"


def _account(user: str) -> accounts.Account | None:
    """The account to switch to; None when it is the node's own."""
    if not user:
        return None
    try:
        account = accounts.find(user)
    except accounts.AccountError as error:
        raise ExecutorError(str(error)) from None
    if accounts.may_become_others():
        return account
    own = accounts.current()
    if (account.user_id, account.group_id) == (own.user_id, own.group_id):
        return None
    raise ExecutorError(
        f"this node runs as {own.name or own.user_id} and may not start a task as {user}; "
        "run the node as root, or leave the user out"
    )


def _environment(
    workload: Workload, spec: ProcessSpec, node_env: Mapping[str, str], account: accounts.Account | None
) -> dict[str, str]:
    account = account or accounts.current()
    env = {name: node_env[name] for name in INHERITED_VARIABLES if name in node_env}
    env.setdefault("PATH", DEFAULT_PATH)
    env |= {"HOME": account.home, "USER": account.name or str(account.user_id), "SHELL": account.shell}
    env["LOGNAME"] = env["USER"]
    for resource in workload.generic:
        env[f"SWARM_RESOURCE_{resource.kind.upper()}"] = resource_text(resource)
    for use in workload.spec.task.files:
        env[DIRECTORY_VARIABLES[use.kind]] = dirname(workload.path_of(use))
    for entry in spec.env:
        name, equals, value = entry.partition("=")
        if not name:
            raise ExecutorError(f"environment entry {entry!r} has no name; write NAME=value")
        if equals:
            env[name] = value
        else:
            env.pop(name, None)
    return env | {
        TASK_ID_VARIABLE: workload.task_id,
        "SWARM_TASK_NAME": workload.name,
        "SWARM_TASK_SLOT": workload.spec.part(workload.slot, workload.node_id),
        "SWARM_SERVICE_NAME": workload.spec.name,
        "SWARM_NODE_ID": workload.node_id,
    }


def _directory(directory: str) -> str:
    if not directory:
        return ""
    if not directory.startswith("/"):
        raise ExecutorError(f"directory {directory!r} must be an absolute path")
    if not disk.is_directory(directory):
        raise ExecutorError(f"directory {directory} does not exist on this node or is not a directory")
    if not disk.may_enter(directory):
        raise ExecutorError(f"directory {directory} cannot be entered by this node: permission denied")
    return directory


def _find_program(name: str, path: str, directory: str, *, is_other_user: bool) -> str:
    """The program's absolute path. Whether another user may execute it is only known when it is tried."""
    usable = disk.is_file if is_other_user else disk.is_executable
    if "/" in name:
        found = name if name.startswith("/") else f"{directory}/{name}"
        if disk.is_directory(found):
            raise ExecutorError(f"command {name} is a directory")
        if not disk.is_file(found):
            raise ExecutorError(f"command {name} does not exist on this node")
        if not usable(found):
            raise ExecutorError(f"command {name} is not executable: permission denied")
        return found
    candidates = [f"{folder or '.'}/{name}" for folder in path.split(":")]
    for candidate in candidates:
        if candidate.startswith("/") and usable(candidate):
            return candidate
    if any(disk.is_file(candidate) for candidate in candidates):
        raise ExecutorError(f"command {name!r} is not executable: permission denied")
    raise ExecutorError(f"command {name!r} was not found on this node: name its whole path, or an image with --image")


def _with_odd_variables(command: tuple[str, ...], env: Mapping[str, str]) -> tuple[str, ...]:
    """The command, started through env(1) if variables need it: shells drop names that they could not write (`a.b`),
    and ours unsets its own."""
    odd = [f"{name}={value}" for name, value in env.items() if not _is_shell_name(name)]
    return (ENV_PROGRAM, *odd, *command) if odd else command


def _is_shell_name(name: str) -> bool:
    return name.isascii() and name.isidentifier() and not name.startswith(PRIVATE_PREFIX)
