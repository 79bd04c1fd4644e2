"""Stands in for `systemctl`, for the one unit in the directory that FAKE_SYSTEMD names. It uses only the standard library.

It follows the unit's conditions, command and environment. It never restarts a daemon; a test does that with `start`.
The directory holds `swarm.service`, the daemon's output in `journal`, and its process ID and exit code in `pid` and
`exit`. If `refusal` exists, a start fails with that text. The daemon's notifications go to the socket `notify`.
"""

import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

HOME = Path(os.environ["FAKE_SYSTEMD"])


def read_settings(name: str) -> list[str]:
    lines = (HOME / "swarm.service").read_text().splitlines()
    return [line.partition("=")[2] for line in lines if line.startswith(f"{name}=")]


def read_number(name: str) -> int | None:
    return int((HOME / name).read_text()) if (HOME / name).exists() else None


def write_number(name: str, number: int) -> None:
    (HOME / "number").write_text(str(number))
    (HOME / "number").rename(HOME / name)


def is_active() -> bool:
    return (HOME / "pid").exists() and not (HOME / "exit").exists()


def show() -> None:
    if not read_settings("ExecStart"):
        print("LoadState=masked")  # as systemd treats an empty file
        return
    command, code = shlex.split(read_settings("ExecStart")[0]), read_number("exit")
    print(f"LoadState=loaded\nActiveState={'active' if is_active() else 'inactive'}\nJob=\nUser=")
    print(f"ExecStart={{ path={command[0]} ; argv[]={' '.join(command)} ; ignore_errors=no ; pid=0 }}")
    print(f"ExecMainPID={read_number('pid') or 0}\nExecMainStatus={abs(code or 0)}")
    print(f"ExecMainCode={0 if code is None else 1 if code >= 0 else 2}")


def start(*, checks_conditions: bool) -> None:
    if (HOME / "refusal").exists():
        sys.exit((HOME / "refusal").read_text())
    paths = [Path(path.removeprefix("|")) for path in read_settings("ConditionPathExists")]
    if is_active() or (checks_conditions and not any(path.exists() for path in paths)):
        return
    environment = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
    environment |= dict(setting.split("=") for setting in read_settings("Environment"))
    environment["NOTIFY_SOCKET"] = str(HOME / "notify")
    for name in ("pid", "exit"):
        (HOME / name).unlink(missing_ok=True)
    if os.fork():
        while not (HOME / "pid").exists():
            time.sleep(0.01)
        return
    os.setsid()
    journal = os.open(HOME / "journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.dup2(journal, 1)
    os.dup2(journal, 2)
    command = shlex.split(read_settings("ExecStart")[0])
    daemon = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, cwd="/")
    write_number("pid", daemon.pid)
    write_number("exit", daemon.wait())


def stop() -> None:
    if is_active():
        os.kill(read_number("pid"), signal.SIGTERM)
    while is_active():
        time.sleep(0.01)


verb = next(argument for argument in sys.argv[1:] if not argument.startswith("-"))
if verb == "show":
    show()
elif verb in ("start", "auto-restart"):  # Some versions of systemd do not check the conditions again for a restart.
    start(checks_conditions=verb == "start")
elif verb == "stop":
    stop()
elif verb != "reset-failed":
    sys.exit(f"the stand-in for systemctl does not support {verb}")
