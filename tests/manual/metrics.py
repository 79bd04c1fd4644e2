"""Reads the metric families from their source, because no single cluster reports all of them at once."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from typing import NamedTuple

from swarm.actors.web import condition_families, exposition, metrics
from tests.manual.tables import ROOT

CONSTRUCTORS = {
    name: value for name, value in vars(exposition).items() if name.startswith("make_") or name == "MetricFamily"
}
SUFFIXES = {"gauge": "", "counter": "_total", "histogram": "_bucket", "info": "_info"}
REPORTERS = {
    "collect_node_metrics": "node",
    "collect_image_metrics": "node",
    "collect_proxy_metrics": "node",
    "collect_manager_metrics": "manager",
}
"""The nodes that run each collector. Only the leader runs the others."""
FORMATTED_LABELS = {
    "swarm_node": "version,node,node_id,role",
    "swarm_tasks": "service,state",
    "swarm_service_tasks_desired": "service",
    "swarm_service_tasks_running": "service",
    "swarm_service_task_failures": "service",
    "swarm_condition": "kind,name,level",
    "swarm_alert_firing": "kind,name",
    "swarm_route_requests": "host,path,service",
    "swarm_route_errors": "host,path,service,class",
    "swarm_route_request_duration_seconds": "host,path,service",
    "swarm_backup_problem": "name,target,kind",
    "swarm_backup_running": "name,target",
    "swarm_backup_last_success_timestamp_seconds": "name,target",
    "swarm_backup_last_size_bytes": "name,target",
    "swarm_backup_last_check_timestamp_seconds": "name,target",
}
"""The labels of the families that format their own, so that the declaration does not name them."""


class Metric(NamedTuple):
    series: str
    """The name as a query spells it, with its labels, such as `swarm_planner_plans_total{planner}`."""
    help: str
    reporter: str


def list_metrics() -> list[Metric]:
    assert set(re.findall(r"families\.(collect_\w+)", inspect.getsource(metrics))) == set(REPORTERS)
    found = [
        Metric(f"{name}{{{label}}}", help, "leader")
        for name, help, label in condition_families._FAMILIES_BY_KIND.values()
    ]
    for path in (ROOT / "swarm/actors/web").glob("*families.py"):
        for function in ast.parse(path.read_text()).body:
            if isinstance(function, ast.FunctionDef):
                found += _read_metrics(function)
    return sorted(found)


def _read_metrics(function: ast.FunctionDef) -> Iterator[Metric]:
    for call in ast.walk(function):
        if not isinstance(call, ast.Call) or (constructor := ast.unparse(call.func)) not in CONSTRUCTORS:
            continue
        if any(isinstance(it, ast.Starred) for it in call.args):
            continue  # a row of `_FAMILIES_BY_KIND`
        keywords = {it.arg: it.value for it in call.keywords}
        arguments = inspect.signature(CONSTRUCTORS[constructor]).bind(*call.args, **keywords).arguments
        name, help = ast.literal_eval(arguments["name"]), ast.literal_eval(arguments["help"])
        if "type" in arguments:
            labels = ast.literal_eval(arguments["key"]) if "key" in arguments else FORMATTED_LABELS[name]
            series = f"{name}{SUFFIXES[arguments['type'].id.lower()]}{{{labels}}}"
        else:
            series = name + SUFFIXES[constructor.removeprefix("make_")]
        yield Metric(series, help, REPORTERS.get(function.name, "leader"))
