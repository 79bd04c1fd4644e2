"""Stands in for systemd on a lab machine, which shares the host's kernel and so must not boot the real one.

This file is installed as `init`, `systemctl`, `journalctl`, `reboot` and `poweroff`, and acts on the name by which it is
called. It uses only the standard library. Each running service has one supervisor process, which keeps the service's
state in /run/lab. The output of a service goes to /var/log/units/NAME.log.

It reads unit files and their drop-ins, and follows: Wants, Requires, After, WantedBy, ConditionPathExists,
Type, ExecCondition, ExecStartPre, ExecStart, ExecStopPost, Environment, RuntimeDirectory, Restart, RestartSec and
RestartPreventExitStatus. As with systemd, a changed unit file takes effect only after `daemon-reload`.

It has no cgroups, sockets, timers or limit on restarts, and stops only a service's main process, as KillMode=process
does. `tests/lab/qemu` tests against the real systemd.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
import time
import uuid
from contextlib import suppress
from pathlib import Path

UNIT_DIRECTORIES = [Path(f"/{top}/systemd/system") for top in ("etc", "run", "usr/lib")]
RUN = Path("/run/lab")
LOGS = Path("/var/log/units")
BOOTED = RUN / "booted"
STOPPING = RUN / "stopping"
REBOOT_REQUEST = Path("/var/lib/reboot-requested")
"""Tells the lab to power the machine on again."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
POLL_S = 0.05
STOP_TIMEOUT_S = 90
NEVER_STARTED = {
    "ActiveState": "inactive",
    "SubState": "dead",
    "Result": "success",
    **dict.fromkeys(("MainPID", "ExecMainPID", "ExecMainCode", "ExecMainStatus", "NRestarts"), 0),
}


class Unit:
    def __init__(self, name: str) -> None:
        self.name = name if "." in name else f"{name}.service"
        self.log = LOGS / f"{self.name.removesuffix('.service')}.log"

    @property
    def path(self) -> Path | None:
        return next((folder / self.name for folder in UNIT_DIRECTORIES if (folder / self.name).exists()), None)

    @property
    def load_state(self) -> str:
        return "not-found" if not self.path else "loaded" if self.path.is_file() else "masked"

    @property
    def file_state(self) -> str:
        if self.load_state != "loaded":
            return self.load_state
        return "enabled" if self.list_links() else "disabled"

    @property
    def state(self) -> dict:
        with suppress(FileNotFoundError):
            return json.loads((RUN / f"{self.name}.state").read_text())
        return NEVER_STARTED

    @property
    def is_supervised(self) -> bool:
        return self.state["ActiveState"] not in ("inactive", "failed")

    def update(self, **changes: object) -> None:
        write_atomically(RUN / f"{self.name}.state", json.dumps({**self.state, **changes}))

    def list_links(self) -> list[Path]:
        return list(UNIT_DIRECTORIES[0].glob(f"*.wants/{self.name}"))

    def read_files(self) -> str:
        drop_ins = {path.name: path for top in UNIT_DIRECTORIES[::-1] for path in top.glob(f"{self.name}.d/*.conf")}
        paths = [self.path, *(drop_ins[name] for name in sorted(drop_ins))] if self.path else []
        return "".join(f"# {path}\n{path.read_text()}\n" for path in paths)

    def get(self, key: str) -> list[str]:
        """Return the values of a setting, as they were when the unit was loaded."""
        loaded = RUN / f"{self.name}.loaded"
        if not loaded.exists() and self.path and os.geteuid() == 0:
            write_atomically(loaded, self.read_files())
        values: list[str] = []
        for value in re.findall(rf"^{key}=(.*)", loaded.read_text() if loaded.exists() else self.read_files(), re.M):
            values = [*values, value.replace("%%", "%")] if value else []
        return values

    def get_words(self, *keys: str) -> list[str]:
        return [word for key in keys for value in self.get(key) for word in shlex.split(value)]

    def enable(self) -> None:
        self.disable()
        for target in " ".join(re.findall(r"^WantedBy=(.*)", self.read_files(), re.M)).split():
            (wants := UNIT_DIRECTORIES[0] / f"{target}.wants").mkdir(exist_ok=True)
            (wants / self.name).symlink_to(self.path)

    def disable(self) -> None:
        for link in self.list_links():
            link.unlink()

    def start(self, *, wait: bool = True) -> bool:
        """Start the service and those that it wants. Return False if it failed."""
        if not self.name.endswith(".service") or self.load_state != "loaded":
            return True
        with (RUN / f"{self.name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if self.state["SubState"] == "auto-restart":
                self.stop()
            if not self.is_supervised and self._are_conditions_met():
                self.update(**{**NEVER_STARTED, "ActiveState": "activating", "SubState": "start"}, Supervisor=0)
                with self.log.open("a") as log:
                    streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
                    command = ["/usr/sbin/init", self.name]
                    subprocess.Popen(command, cwd="/", env={}, umask=0o22, start_new_session=True, **streams)
                while not self.state["Supervisor"]:
                    time.sleep(POLL_S)
        while wait and self.state["SubState"] == "start":
            time.sleep(POLL_S)
        return self.state["Result"] == "success"

    def stop(self) -> None:
        if self.is_supervised:
            while not (supervisor := self.state["Supervisor"]):
                time.sleep(POLL_S)
            with suppress(ProcessLookupError):
                os.kill(supervisor, signal.SIGTERM)
            while self.is_supervised and self.state["Supervisor"] == supervisor:
                time.sleep(POLL_S)

    def _are_conditions_met(self) -> bool:
        required, alternatives = [], []
        for condition in self.get("ConditionPathExists"):
            is_met = os.path.exists(condition.lstrip("|!")) != condition.lstrip("|").startswith("!")
            (alternatives if condition.startswith("|") else required).append(is_met)
        return all(required) and (not alternatives or any(alternatives))

    def describe(self) -> dict:
        """Return the properties that `systemctl show` prints."""
        commands = [" ".join(shlex.split(command)) for command in self.get("ExecStart")]
        return {
            "Id": self.name,
            "LoadState": self.load_state,
            "UnitFileState": self.file_state if self.path else "",
            "FragmentPath": self.path or "",
            "ExecStart": "".join(f"{{ path={line.split()[0]} ; argv[]={line} ; }}" for line in commands),
            "Job": "",
            "User": "",
            **self.state,
        }


class Supervisor:
    """Runs one service, and restarts it, until SIGTERM."""

    def __init__(self, unit: Unit) -> None:
        self.unit = unit
        self.is_stopping = False
        self.environment = {"PATH": PATH, "LANG": "C.UTF-8"}
        self.environment.update(word.split("=", 1) for word in unit.get_words("Environment"))
        signal.signal(signal.SIGTERM, lambda *_: setattr(self, "is_stopping", True))

    def run(self) -> None:
        unit = self.unit
        unit.update(Supervisor=os.getpid())
        for name in unit.get_words("Wants", "Requires"):
            Unit(name).start()
        while not BOOTED.exists() or any(Unit(name).state["SubState"] == "start" for name in unit.get_words("After")):
            time.sleep(POLL_S)
        for name in unit.get_words("RuntimeDirectory"):
            Path("/run", name).mkdir(exist_ok=True)
        code = 0
        while not self.is_stopping and self._run_commands("ExecCondition"):
            code = self._run_main_process() if self._run_commands("ExecStartPre") else 1
            self._run_commands("ExecStopPost")
            policies = ["always", "on-failure"] if code else ["always"]
            is_restarted = any(policy in unit.get("Restart") for policy in policies)
            if self.is_stopping or not is_restarted or str(code) in unit.get_words("RestartPreventExitStatus"):
                break
            unit.update(ActiveState="activating", SubState="auto-restart", Result="exit-code")
            restart_at = time.monotonic() + float([1, *unit.get("RestartSec")][-1])
            while time.monotonic() < restart_at and not self.is_stopping:
                time.sleep(POLL_S)
            unit.update(SubState="start", NRestarts=unit.state["NRestarts"] + 1)
        if code and not self.is_stopping:
            unit.update(ActiveState="failed", SubState="failed", Result="exit-code")
        else:
            unit.update(ActiveState="inactive", SubState="dead", Result="success")

    def _spawn(self, line: str, **variables: str) -> subprocess.Popen:
        words = []
        for word in shlex.split(line.lstrip("-+!")):
            is_variable = re.fullmatch(r"\$\w+", word)
            words += self.environment.get(word[1:], "").split() if is_variable else [word.replace("$$", "$")]
        return subprocess.Popen(words, env={**self.environment, **variables}, start_new_session=True)

    def _run_commands(self, key: str) -> bool:
        """Run the commands of a setting up to the first failure, and return whether there was none."""
        for line in self.unit.get(key):
            if "/sys/fs/cgroup" in line or "modprobe" in line:  # The cgroups and the modules are the host's.
                continue
            try:
                code = self._spawn(line).wait()
            except OSError as error:
                print(error, flush=True)
                code = 203
            if code and not line.startswith("-"):
                return False
        return True

    def _run_main_process(self) -> int:
        """Return the exit code of ExecStart, or the negated number of the signal that killed it."""
        address = RUN / f"{self.unit.name}.notify"
        address.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(str(address))
            try:
                process = self._spawn(self.unit.get("ExecStart")[0], NOTIFY_SOCKET=str(address))
            except OSError as error:
                print(error, flush=True)
                self.unit.update(ExecMainCode=1, ExecMainStatus=203)
                return 203
            self.unit.update(MainPID=process.pid, ExecMainPID=process.pid, ExecMainCode=0, ExecMainStatus=0)
            code = self._watch(process, notifications)
        self.unit.update(MainPID=0, ExecMainCode=1 if code >= 0 else 2, ExecMainStatus=abs(code))
        return 0 if code == -signal.SIGTERM else code

    def _watch(self, process: subprocess.Popen, notifications: socket.socket) -> int:
        running = {"ActiveState": "active", "SubState": "running", "Result": "success"}
        if self.unit.get("Type")[-1:] not in (["notify"], ["oneshot"]):
            self.unit.update(**running)
        while process.poll() is None and not self.is_stopping:
            if select.select([notifications], [], [], 0.2)[0] and b"READY=1" in notifications.recv(4096):
                self.unit.update(**running)
        if process.poll() is None:
            self.unit.update(ActiveState="deactivating", SubState="stop-sigterm")
            notifications.close()  # Nothing reads it now, and a full queue would block the process.
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_TIMEOUT_S)
            process.kill()
        return process.wait()


def write_atomically(path: Path, text: str) -> None:
    temporary = path.with_name(f".{os.getpid()}")
    temporary.write_text(text)
    temporary.chmod(0o644)
    temporary.rename(path)


def run_init() -> None:
    """Be process 1: start the enabled services, and at SIGTERM stop all services and exit, which ends the machine."""
    awaited = {signal.SIGTERM, signal.SIGCHLD}
    for directory in (RUN, LOGS, UNIT_DIRECTORIES[1]):
        directory.mkdir(parents=True, exist_ok=True)
    (RUN / "boot_id").write_text(f"{uuid.uuid4()}\n")
    subprocess.run(["mount", "--bind", RUN / "boot_id", "/proc/sys/kernel/random/boot_id"], check=True)
    signal.signal(signal.SIGTERM, lambda *_: STOPPING.touch())
    for link in UNIT_DIRECTORIES[0].glob("multi-user.target.wants/*.service"):
        Unit(link.name).start(wait=False)
    BOOTED.touch()
    signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    while not STOPPING.exists() and signal.sigwait(awaited) == signal.SIGCHLD:
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
    STOPPING.touch()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel reaps the orphans from now on.
    Unit("ssh").stop()
    subprocess.run(["pkill", "--signal", "KILL", "--exact", "sshd-session"], check=False)
    while running := [unit for unit in list_started_units() if unit.is_supervised]:
        needed = {name for unit in running for name in unit.get_words("After")}
        next((unit for unit in running if unit.name not in needed), running[0]).stop()


def list_started_units() -> list[Unit]:
    return [Unit(path.stem) for path in RUN.glob("*.state")]


def shut_down(*, is_reboot: bool) -> None:
    if is_reboot:
        REBOOT_REQUEST.touch()
    os.kill(1, signal.SIGTERM)


def run_systemctl(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("the lab's systemctl", allow_abbrev=False)
    for flag in (
        "--no-ask-password",
        "--no-pager",
        "--system",
        "--no-block",
        "--now",
        "--value",
        "--full",
        "--no-wall",
    ):
        parser.add_argument(flag, action="store_true")
    for option in ("--preset-mode", "--root", "--job-mode", "--message", "--check-inhibitors"):
        parser.add_argument(option)
    parser.add_argument("--lines", "-n")
    parser.add_argument("--quiet", "-q", action="store_true")
    parser.add_argument("--property", "-p", action="append", default=[])
    parser.add_argument("command")
    parser.add_argument("units", nargs="*", type=Unit)
    options = parser.parse_intermixed_args(arguments)
    if os.environ.get("SYSTEMD_OFFLINE") == "1":
        options.now = False
        if options.command not in ("enable", "disable", "preset", "mask", "unmask", "is-enabled"):
            print(f"Running in chroot, ignoring command '{options.command}'", file=sys.stderr)
            return 0
    if options.command in ("is-active", "is-failed", "is-enabled", "show", "status", "cat"):
        return max([query_unit(unit, options) for unit in options.units], default=0)
    if options.command == "is-system-running":
        is_starting = any(unit.state["SubState"] == "start" for unit in list_started_units())
        print(state := "stopping" if STOPPING.exists() else "starting" if is_starting else "running")
        return int(state != "running")
    if os.geteuid() != 0:
        sys.exit(f"Failed to {options.command}: Interactive authentication required.")
    if options.command in ("reboot", "poweroff"):
        shut_down(is_reboot=options.command == "reboot")
    elif options.command in ("daemon-reload", "daemon-reexec", "enable", "disable", "mask", "unmask"):
        for path in RUN.glob("*.loaded") if os.environ.get("SYSTEMD_OFFLINE") != "1" else ():
            write_atomically(path, Unit(path.stem).read_files())
    elif not options.units and options.command != "reset-failed":
        sys.exit(f"the lab's systemctl does not support: {' '.join(arguments)}")
    return max([change_unit(unit, options) for unit in options.units], default=0)


def query_unit(unit: Unit, options: argparse.Namespace) -> int:
    state = unit.state["ActiveState"]
    match options.command:
        case "is-active":
            text, code = state, 0 if state == "active" else 3 if unit.path else 4
        case "is-failed":
            text, code = state, int(state != "failed")
        case "is-enabled":
            text, code = unit.file_state, {"enabled": 0, "not-found": 4}.get(unit.file_state, 1)
        case "status":
            text, code = f"{unit.name}: {unit.load_state}, {state}", 0 if state == "active" else 3 if unit.path else 4
        case "cat":
            text, code = unit.read_files(), int(not unit.path)
        case _:
            properties = unit.describe()
            names = [name for name in ",".join(options.property or properties).split(",") if name in properties]
            text, code = "\n".join(f"{'' if options.value else name + '='}{properties[name]}" for name in names), 0
    if not options.quiet or options.command == "show":
        print(text)
    return code


def change_unit(unit: Unit, options: argparse.Namespace) -> int:
    command = options.command
    if command not in ("mask", "unmask") and unit.load_state != "loaded" and not unit.is_supervised:
        problem = "is masked" if unit.path else "not found"
        print(f"Failed to {command} {unit.name}: Unit {unit.name} {problem}.", file=sys.stderr)
        return 5
    starts = command in ("start", "restart") or (command == "enable" and options.now)
    match command:
        case "enable" | "preset":
            unit.enable()
        case "disable":
            unit.disable()
        case "mask":
            (UNIT_DIRECTORIES[0] / unit.name).symlink_to("/dev/null")
        case "unmask" if unit.load_state == "masked":
            unit.path.unlink()
        case "reset-failed" if unit.state["ActiveState"] == "failed":
            unit.update(**NEVER_STARTED)
        case "try-restart":
            starts = unit.is_supervised
        case "start" | "restart" | "stop" | "reset-failed" | "unmask":
            pass
        case _:
            sys.exit(f"the lab's systemctl does not support: {command}")
    if command in ("stop", "restart", "try-restart") or (command in ("disable", "mask") and options.now):
        unit.stop()
    if starts and not unit.start(wait=not options.no_block):
        print(f"Job for {unit.name} failed because the control process exited with error code.", file=sys.stderr)
        return 1
    return 0


def run_journalctl(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser("the lab's journalctl", allow_abbrev=False)
    parser.add_argument("--unit", "-u", type=Unit, required=True)
    parser.add_argument("--lines", "-n", type=int, default=0)
    options, _ = parser.parse_known_args(arguments)
    lines = options.unit.log.read_text(errors="replace").splitlines() if options.unit.log.exists() else []
    print("\n".join(lines[-options.lines :]) or "-- No entries --")


if __name__ == "__main__":
    match Path(sys.argv[0]).name:
        case "init" if os.getpid() == 1:
            run_init()
        case "init":
            Supervisor(Unit(sys.argv[1])).run()
        case "systemctl":
            sys.exit(run_systemctl(sys.argv[1:]))
        case "journalctl":
            run_journalctl(sys.argv[1:])
        case "reboot" | "poweroff" as name:
            sys.exit(run_systemctl([name]))
        case _:
            sys.exit("this file runs only on a lab machine")
