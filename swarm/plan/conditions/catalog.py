"""Evaluates all conditions of an object, for everything that displays them. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from attrs import evolve

from swarm.model.alerts import Alert
from swarm.model.ids import Instant
from swarm.model.reports.conditions import RECOVERING_LABEL, Check, Condition, Effect, Level, ObjectHealth, SubjectType
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.plan.conditions import (  # noqa: F401
    access,
    backups,
    certificates,
    failures,
    jobs,
    leases,
    members,
    memory,
    nodes,
    one_shot,
    rehearsals,
    routes,
    services,
    stacks,
    task_volumes,
    volumes,
)
from swarm.plan.conditions.causes import CauseFinder, ConditionKey
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.conditions.rules import RULES, Evaluation, Healthy, Problem, Rule
from swarm.plan.conditions.steps import convert_remedy, list_steps
from swarm.plan.conditions.subjects import CLUSTER_ID, SUBJECTS, format_object_name

ObjectKey: TypeAlias = tuple[SubjectType, str]
"""The type and the ID of an object."""
_LEVEL_ORDER: dict[str, int] = {level: index for index, level in enumerate(Level)}
_CLUSTER_KEY: ObjectKey = (SubjectType.CLUSTER, CLUSTER_ID)


def list_alert_kinds(subject: SubjectType | None = None) -> list[str]:
    """Return the kinds of the conditions that raise alerts: all of them, or those of one type of object."""
    return [kind for kind, rule in RULES.items() if rule.alert and subject in (None, rule.subject.type)]


def list_kinds(subject: SubjectType) -> list[str]:
    """Return the kinds of all conditions of one type of object."""
    return [kind for kind, rule in RULES.items() if rule.subject.type is subject]


def get_rule(kind: str) -> Rule:
    return RULES[kind]


def get_alert_object(alert: Alert) -> ObjectKey:
    """Return the object that an alert is about. An alert of a kind that a later release added belongs to the cluster."""
    return (RULES[alert.kind].subject.type, alert.object_id) if alert.kind in RULES else _CLUSTER_KEY


def list_objects(view: StoreView, subject: SubjectType | None = None) -> list[ObjectKey]:
    """Return all objects, or those of one type, including removed ones that still have a firing alert."""
    keys = [(it.type, id) for it in SUBJECTS if subject in (None, it.type) for id in it.list_ids(view)]
    keys += [key for key in map(get_alert_object, view.alerts.list_firing()) if subject in (None, key[0])]
    return list(dict.fromkeys(keys))


def evaluate_alert(view: StoreView, kind: str, id: str, now: Instant) -> Evaluation:
    """Evaluate the condition `kind` for one object. Return the first result, which fires or resolves the alert."""
    rule = RULES[kind]
    return rule.evaluate(view, rule.subject.find(view, id, now), now)[0]


def assess_object(view: StoreView, key: ObjectKey, now: Instant, kind: str = "") -> tuple[ObjectHealth, Instant | None]:
    """Return an object's conditions, and the earliest time at which a healthy result expires, if any does.

    Every firing alert is reported as a warning or an error, even if the object is already recovering. `kind` limits the
    evaluation to one condition.
    """
    type, id = key
    name = format_object_name(view, type, id)
    conditions: list[Condition] = []
    expiries: list[Instant] = []
    causes = CauseFinder(view, now)
    for subject in (it for it in SUBJECTS if it.type is type):
        object = subject.find(view, id, now)
        for rule in (it for it in RULES.values() if it.subject is subject and kind in ("", it.kind)):
            alert = view.alerts.get_firing(rule.kind, id)
            for result in rule.evaluate(view, object, now):
                if isinstance(result, Problem):
                    found = _describe_problem(view, rule, name, result, is_firing=alert is not None)
                    own_key = ConditionKey(rule.kind, id)
                    cause = causes.explain(own_key, result).root
                    steps = list_steps(view, rule.kind, object, now) or found.steps
                    conditions.append(evolve(found, key=str(own_key), cause=str(cause or ""), steps=steps))
                elif alert is not None:
                    found = evolve(describe_alert(alert, result), check=rule.check, remedy=_format_command(rule, name))
                    conditions.append(evolve(found, effect=Effect(type, name, found.label)))
                if isinstance(result, Healthy) and result.expires_at is not None:
                    expiries.append(result.expires_at)
    if key == _CLUSTER_KEY:
        conditions += [describe_alert(it) for it in view.alerts.list_firing() if it.kind not in RULES]
    return ObjectHealth(type, id, name, sort_conditions(conditions)), min(expiries, default=None)


def sort_conditions(conditions: Iterable[Condition]) -> tuple[Condition, ...]:
    """Return the conditions sorted by severity and then by kind, so that the result does not depend on the import order."""
    return tuple(sorted(conditions, key=lambda it: (_LEVEL_ORDER[it.level], it.kind)))


def _describe_problem(view: StoreView, rule: Rule, name: str, problem: Problem, *, is_firing: bool) -> Condition:
    level = Level.WARNING if is_firing and problem.level is not Level.ERROR else problem.level
    remedy = problem.remedy or _format_command(rule, name)
    names = tuple(sorted({format_node_name(view, id) for id in problem.nodes if id}))
    effect = Effect(rule.subject.type, name, problem.effect or problem.label)
    steps = convert_remedy(remedy, name if rule.subject.type is SubjectType.NODE else "")
    return Condition(
        rule.kind, level, problem.label, problem.text, remedy, rule.check, names, effect=effect, steps=steps
    )


def _format_command(rule: Rule, name: str) -> str:
    return rule.subject.command.format(quote_for_shell(name))


def describe_alert(alert: Alert, recovery: Healthy | None = None) -> Condition:
    """Return the condition for a firing alert whose problem has ended, or cannot be evaluated."""
    label, text = "alert firing", f"alert {alert.kind} is firing: {alert.text}"
    if recovery is not None:
        label = RECOVERING_LABEL
        text = f"alert {alert.kind} for {alert.name} is still firing: {recovery.resolution}"
        text += f", which must last for {format_span(recovery.hold_s)}" if recovery.hold_s else ""
    key, remedy = str(ConditionKey(alert.kind, alert.object_id)), "swarm alert status"
    return Condition(
        alert.kind, Level.WARNING, label, text, remedy, Check.ALERT, (), key, alert.cause, steps=convert_remedy(remedy)
    )
