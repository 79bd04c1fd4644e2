"""Words that people type from habit, with the command that does the same here. Loaded only for the error about them.

They come from `docker`, `kubectl`, `systemctl` and similar programs, or name the right command in the wrong group.
"""

from __future__ import annotations

from collections.abc import Mapping

_RESTART = "To restart a service's tasks: swarm svc update NAME --force"
_START = "To start a service that was scaled to 0: swarm svc scale NAME=1"
_STOP = "To stop a service's tasks and keep the service: swarm svc scale NAME=0"
_EXEC = "To run a program in a task: swarm exec NAME COMMAND"
_LOGS = "To read a service's output: swarm svc logs NAME"
_CREATE = "To start a service: swarm svc create --name NAME -- COMMAND, or --image IMAGE"
_DETAILS = "For all details: swarm svc inspect NAME, or swarm node inspect NAME"

_ROOT = {
    "init": "To create a new cluster: swarm up --detach",
    "join-token": "To print one: swarm token worker, or swarm token manager",
    "start": "To start this machine's node: swarm up --detach",
    "restart": f"{_RESTART}; this machine's node: swarm stop, then swarm up --detach",
    "run": _CREATE,
    "create": _CREATE,
    "deploy": "To deploy a Compose file: swarm stack deploy -f FILE NAME",
    "ls": "To list services: swarm svc ls; machines: swarm node ls",
    "services": "To list services: swarm svc ls",
    "ps": "To list tasks: swarm svc ps NAME, or swarm task ls for all",
    "logs": _LOGS,
    "inspect": _DETAILS,
    "describe": _DETAILS,
    "why": "To learn why a service does not run: swarm svc why NAME",
    "scale": "To change the number of tasks: swarm svc scale NAME=3",
    "update": "To change a service: swarm svc update NAME, with the flags that change",
    "rollback": "To return to the revision before: swarm svc rollback NAME",
    "rm": "To remove a service: swarm svc rm NAME",
    "drain": "To empty a machine: swarm node drain NAME",
    "promote": "To make a worker a manager: swarm node promote NAME",
    "demote": "To make a manager a worker: swarm node demote NAME",
    "info": "For this machine's node: swarm status; for all machines: swarm node ls",
}
_SERVICES = {
    "restart": _RESTART,
    "start": _START,
    "stop": _STOP,
    "pause": _STOP,
    "delete": "To remove a service: swarm svc rm NAME",
    "edit": "To change a service: swarm svc update NAME, with the flags that change",
    "exec": _EXEC,
    "log": _LOGS,
    "status": "For its tasks: swarm svc ps NAME; for what keeps them from running: swarm svc why NAME",
    "describe": "For all details: swarm svc inspect NAME",
    "events": "To watch what changes: swarm events",
    "top": "For a live view: swarm top",
    "deploy": "To deploy a Compose file: swarm stack deploy -f FILE NAME",
}
_NODES = {
    "add": "To print the line that adds a machine: swarm token worker",
    "join": "To print the line that adds a machine: swarm token worker",
    "delete": "To forget a machine: swarm node rm NAME",
    "cordon": "To place no new tasks on a machine: swarm node pause NAME",
    "uncordon": "To allow tasks on a machine again: swarm node activate NAME",
    "resume": "To allow tasks on a machine again: swarm node activate NAME",
    "undrain": "To allow tasks on a machine again: swarm node activate NAME",
    "label": "To label a machine: swarm node update NAME --label-add KEY=VALUE",
    "status": "For this machine's node: swarm status; for all machines: swarm node ls",
    "describe": "For all details: swarm node inspect NAME",
}
_STACKS = {"diff": "To see what a Compose file would change: swarm stack deploy --plan -f FILE NAME"}
HABITS: Mapping[str, Mapping[str, str]] = {
    "": _ROOT,
    "svc": _SERVICES,
    "service": _SERVICES,
    "node": _NODES,
    "stack": _STACKS,
}
"""The words of each group, by its name; those of `swarm` itself have an empty one."""
