"""Checks that docs/reference/conditions.md matches the declarations in the code. `--rewrite` regenerates its tables.

A condition is described by the first sentence of its function's docstring, a doctor check or a backup problem by the
docstring of its enum member, and a metric by its help text. Write those for an operator.
"""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
import yaml
from attrs import evolve

from swarm.model.reports.conditions import Check
from swarm.plan.alerts import no_leader
from swarm.plan.backups.events import BackupAction
from swarm.plan.cluster_events import RELEASE_ACTIONS, RUN_ACTIONS, TASK_ACTIONS, EventAction, EventSubject
from swarm.plan.conditions import (
    backups,
    catalog,
    certificates,
    members,
    memory,
    nodes,
    services,
    task_volumes,
    volumes,
)
from swarm.plan.conditions.rules import RULES, Rule
from swarm.plan.ingress.certificate_events import CertificateAction
from swarm.plan.volumes.events import VolumeAction
from tests.commands.test_reference import format_paragraphs, format_table
from tests.manual.metrics import list_metrics
from tests.manual.tables import ROOT, check_page, format_names, read_member_docs


def format_delay(seconds: float) -> str:
    return f"{seconds / 60:g}m" if seconds >= 60 else f"{seconds:g}s"


ALERT_DELAYS_S = {
    "backup-at-risk": backups.BACKUP_GRACE_S,
    "backup-check-failed": backups.MAINTENANCE_GRACE_S,
    "backup-failed": backups.BACKUP_GRACE_S,
    "backup-maintenance-failed": backups.MAINTENANCE_GRACE_S,
    "backup-overdue": backups.BACKUP_GRACE_S,
    "certificate-expiring": certificates.EXPIRY_GRACE_S,
    "copy-overdue": volumes.COPY_GRACE_S,
    "data-left-behind": task_volumes.LEFT_DATA_GRACE_S,
    "disk-low": nodes.DISK_GRACE_S,
    "ingress-down": nodes.INGRESS_GRACE_S,
    "majority-lost": members.MAJORITY_GRACE_S,
    "members-unready": members.UNREADY_GRACE_S,
    "memory-low": memory.MEMORY_GRACE_S,
    "node-down": nodes.NODE_GRACE_S,
    "reboot-unfinished": nodes.REBOOT_GRACE_S,
    "release-failed": 0,
    "renewal-failed": 0,
    "run-failed": 0,
    "run-missed": 0,
    "service-down": services.SERVICE_GRACE_S,
    "tasks-failing": 0,
    "tasks-unhealthy": 0,
    "token-expiring": 0,
    "update-paused": services.PAUSE_GRACE_S,
    "volume-blocked": volumes.BLOCKED_GRACE_S,
}
"""The usual grace period of each alert. A condition chooses it while it runs, so its declaration does not have it."""
LONGER_DELAYS = {
    "copy-overdue": f" (first copy: at least {format_delay(volumes.FIRST_COPY_GRACE_S)})",
    "node-down": (
        f" (disconnected: {format_delay(nodes.DISCONNECTED_GRACE_S)}; "
        f"planned reboot or shutdown: {format_delay(nodes.PLANNED_ABSENCE_GRACE_S)})"
    ),
    "service-down": f" (starting: {format_delay(services.SERVICE_STARTUP_GRACE_S)})",
}
CHANGES = (EventAction.CREATE, EventAction.UPDATE, EventAction.REMOVE)
EVENT_ACTIONS = {
    EventSubject.TASK: (*TASK_ACTIONS.values(), EventAction.EXEC),
    EventSubject.JOB: RUN_ACTIONS.values(),
    EventSubject.RELEASE: (*RELEASE_ACTIONS.values(), EventAction.UPDATE),
    EventSubject.VOLUME: (*CHANGES, *VolumeAction),
    EventSubject.ALERT: ("KIND", "resolve"),
    EventSubject.USER: (*CHANGES, EventAction.LOGIN),
    EventSubject.CERTIFICATE: CertificateAction,
    EventSubject.BACKUP: BackupAction,
}
"""The actions of the event types that have others than `CHANGES`."""


def describe_condition(rule: Rule) -> str:
    """Return what the condition reports, without the remark on which other condition takes precedence."""
    summary = re.match(r"Report (.+?)(, unless |\.( |$))", " ".join((rule.function.__doc__ or "").split()))
    assert summary, f'begin the docstring of {rule.kind} with "Report", followed by the problem'
    return summary[1][0].upper() + summary[1][1:]


def format_alerts() -> str:
    assert set(catalog.list_alert_kinds()) == set(ALERT_DELAYS_S), "list every alert in ALERT_DELAYS_S"
    rows = [
        (f"`{kind}`", describe_condition(RULES[kind]), format_delay(delay_s) + LONGER_DELAYS.get(kind, ""))
        for kind, delay_s in ALERT_DELAYS_S.items()
    ]
    rows.append(("`no-leader`", "Managers that have no leader", format_delay(no_leader.ALERT_AFTER_S)))
    return format_table(("Kind", "Reports", "Delay"), sorted(rows))


def format_conditions() -> str:
    rows = [(f"`{kind}`", describe_condition(rule)) for kind, rule in RULES.items() if not rule.alert]
    return format_table(("Kind", "Reports"), sorted(rows))


def format_backup_problems() -> str:
    docs = read_member_docs(backups.BackupProblemKind)
    rows = [(f"`{it}`", docs[it]) for it in backups.BackupProblemKind if it not in backups._KINDS_WITH_OWN_ALERT]
    return format_table(("Problem", "Meaning"), rows)


def format_checks() -> str:
    docs = read_member_docs(Check)
    undocumented = set(Check) - set(docs)
    assert undocumented <= {rule.check for rule in RULES.values()}, "add a docstring to the new member of Check"
    rows = [(f"`{check}`", text) for check, text in sorted(docs.items())]
    rows.append((format_names(sorted(undocumented)), "An object has one of the conditions above."))
    return format_table(("Check", "Problem"), rows)


def format_metrics(reporter: str) -> str:
    rows = []
    for metric in list_metrics():
        # The page explains timestamps and Prometheus's standard `process_` metrics once.
        if metric.reporter == reporter and not metric.series.startswith("process_"):
            text = re.sub(r"^Number of |, in seconds since the Unix epoch|\.( .*)?$", "", metric.help)
            rows.append((f"`{metric.series}`", text[0].upper() + text[1:]))
    return format_table(("Metric", "Description"), rows)


def format_prometheus_rules() -> str:
    groups = yaml.safe_load((ROOT / "swarm/actors/web/files/alerts.yml").read_text())["groups"]
    return format_paragraphs(format_names(sorted(rule["alert"] for it in groups for rule in it["rules"])) + ".")


def format_events() -> str:
    assert set(EventAction) <= {action for actions in EVENT_ACTIONS.values() for action in actions}
    rows = [(format_names(it for it in EventSubject if it not in EVENT_ACTIONS), format_names(CHANGES))]
    rows += [(f"`{subject}`", format_names(actions)) for subject, actions in EVENT_ACTIONS.items()]
    return format_table(("Type", "Actions"), rows)


def test_conditions_reference_matches_the_declarations(golden: Callable[[str, str], None]) -> None:
    blocks = {
        "alerts": format_alerts(),
        "conditions": format_conditions(),
        "backup-problems": format_backup_problems(),
        "checks": format_checks(),
        "rules": format_prometheus_rules(),
        "events": format_events(),
        **{f"{reporter}-metrics": format_metrics(reporter) for reporter in ("node", "manager", "leader")},
    }
    check_page(golden, "docs/reference/conditions.md", blocks)


def test_new_condition_cannot_be_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(RULES, "new", evolve(RULES["move-failed"], kind="new"))
    assert "| `new` | A volume move that" in format_conditions()
    monkeypatch.setitem(RULES, "new", evolve(RULES["node-down"], kind="new"))
    with pytest.raises(AssertionError, match="ALERT_DELAYS_S"):
        format_alerts()
