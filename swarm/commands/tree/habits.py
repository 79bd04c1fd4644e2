"""Maps commands that users type out of habit to their equivalents here. Loaded only to report an unknown command.

The commands come from `docker`, `kubectl`, `systemctl` and similar tools, or are valid commands typed in the wrong
group.
"""

from __future__ import annotations

from collections.abc import Mapping

_RESTART_HINT = "To restart a service's tasks: swarm svc restart NAME"
_START_HINT = "To start a service that was scaled to 0: swarm svc scale NAME=1"
_STOP_HINT = "To stop a service's tasks and keep the service: swarm svc scale NAME=0"
_EXEC_HINT = "To run a program in a task: swarm exec NAME COMMAND"
_LOGS_HINT = "To read a service's output: swarm svc logs NAME"
_CREATE_HINT = "To start a service: swarm svc create --name NAME -- COMMAND, or --image IMAGE"
_DETAILS_HINT = "For all details: swarm svc inspect NAME, or swarm node inspect NAME"

_TOP_LEVEL_HINTS = {
    "init": "To create a new cluster: swarm up --detach",
    "join-token": "To print a join token: swarm token worker, or swarm token manager",
    "start": "To start this machine's node: swarm up --detach",
    "restart": f"{_RESTART_HINT}; this machine's node: swarm stop, then swarm up --detach",
    "create": _CREATE_HINT,
    "deploy": "To deploy a Compose file: swarm stack deploy -f FILE NAME",
    "ls": "To list services: swarm svc ls; machines: swarm node ls",
    "services": "To list services: swarm svc ls",
    "ps": "To list tasks: swarm svc ps NAME, or swarm task ls for all",
    "logs": _LOGS_HINT,
    "inspect": _DETAILS_HINT,
    "describe": _DETAILS_HINT,
    "why": "To learn why a service does not run: swarm svc why NAME",
    "scale": "To change the number of tasks: swarm svc scale NAME=3",
    "update": "To change a service: swarm svc update NAME, with the flags to change",
    "rollback": "To return to the previous revision: swarm svc rollback NAME",
    "rm": "To remove a service: swarm svc rm NAME",
    "drain": "To move all tasks off a node: swarm node drain NAME",
    "promote": "To make a worker a manager: swarm node promote NAME",
    "demote": "To make a manager a worker: swarm node demote NAME",
    "info": "For this machine's node: swarm status; for all machines: swarm node ls",
}
_SERVICE_HINTS = {
    "start": _START_HINT,
    "stop": _STOP_HINT,
    "pause": _STOP_HINT,
    "delete": "To remove a service: swarm svc rm NAME",
    "edit": "To change a service: swarm svc update NAME, with the flags to change",
    "exec": _EXEC_HINT,
    "log": _LOGS_HINT,
    "status": "For a service's tasks: swarm svc ps NAME; for what keeps them from running: swarm svc why NAME",
    "describe": "For all details: swarm svc inspect NAME",
    "events": "To watch what changes: swarm events",
    "top": "For a live view: swarm top",
    "stats": "For CPU and memory usage: swarm stats NAME",
    "deploy": "To deploy a Compose file: swarm stack deploy -f FILE NAME",
}
_NODE_HINTS = {
    "stats": "For CPU, memory and disk usage: swarm stats --node NAME",
    "join": "To add a server: swarm node add USER@HOST",
    "delete": "To remove a node: swarm node rm NAME",
    "cordon": "To place no new tasks on a machine: swarm node pause NAME",
    "uncordon": "To allow tasks on a machine again: swarm node activate NAME",
    "resume": "To allow tasks on a machine again: swarm node activate NAME",
    "undrain": "To allow tasks on a machine again: swarm node activate NAME",
    "label": "To label a machine: swarm node update NAME --label-add KEY=VALUE",
    "status": "For this machine's node: swarm status; for all machines: swarm node ls",
    "describe": "For all details: swarm node inspect NAME",
}
_STACK_HINTS = {
    "restart": _RESTART_HINT,
    "diff": "To see what a Compose file would change: swarm stack deploy --plan -f FILE NAME",
}
HINTS_BY_COMMAND_GROUP: Mapping[str, Mapping[str, str]] = {
    "": _TOP_LEVEL_HINTS,
    "svc": _SERVICE_HINTS,
    "service": _SERVICE_HINTS,
    "node": _NODE_HINTS,
    "stack": _STACK_HINTS,
}
"""The hints for each command group, by group name. The top-level `swarm` command has an empty name."""
