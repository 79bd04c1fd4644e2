"""Selects the audit records that `swarm audit` shows. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from operator import attrgetter

from swarm.classes import frozen
from swarm.model.audit import AuditPage, AuditRecord, AuditResult
from swarm.model.ids import Instant
from swarm.model.users import USER_PREFIX
from swarm.plan.slices import Slices


@frozen
class AuditQuery:
    """The filters of an audit query, all of which must match. Names and actions may contain the wildcards `*` and `?`."""

    user: str = ""
    """The user filter. A value with `@`, such as `@anna` or `anna@m1`, must match exactly. A value without `@` matches
    a user name, a login name on any node, or a node name.
    """
    object: str = ""
    """The object to match: `service/shop_web`, or `shop_web` for any kind. A service also matches its tasks."""
    action: str = ""
    """The action to match: `service.update`, or `service` for all service actions."""
    results: tuple[AuditResult, ...] = ()
    since: Instant | None = None
    until: Instant | None = None
    limit: int = 0
    """The maximum number of matching records to return, or 0 for no limit. If there are more matches, the newest are
    returned.
    """
    credential: str = ""
    """The credential to match: `token/ID`, `login/ID`, or just the ID."""


def select_records(pages: Iterable[AuditPage], query: AuditQuery) -> Slices[tuple[list[AuditRecord], int]]:
    """Return the matching records, oldest first, and the number of older matches that the limit leaves out."""
    matches: list[AuditRecord] = []
    for page in pages:
        matches += [record for record in page.records if matches_audit_query(query, record)]
        yield
    matches.sort(key=attrgetter("at", "index"))
    omitted = max(0, len(matches) - query.limit) if query.limit > 0 else 0
    return matches[omitted:], omitted


def matches_audit_query(query: AuditQuery, record: AuditRecord) -> bool:
    """Return True if the record matches every filter of the query."""
    return (
        (query.since is None or record.at >= query.since)
        and (query.until is None or record.at <= query.until)
        and (not query.results or record.result in query.results)
        and (not query.user or _matches_any(query.user, (record.user, *filter(None, record.user.split(USER_PREFIX)))))
        and (not query.credential or _matches_any(query.credential, _list_name_aliases(record.credential)))
        and (not query.action or _matches_any(query.action, (record.action, record.action.partition(".")[0])))
        and (not query.object or any(_matches_any(query.object, _list_name_aliases(text)) for text in record.objects))
    )


def _list_name_aliases(text: str) -> tuple[str, ...]:
    kind, _, name = text.partition("/")
    if kind != "task":
        return text, name
    service = name.partition(".")[0]
    return text, name, service, f"service/{service}"


def _matches_any(pattern: str, names: Iterable[str]) -> bool:
    return any(fnmatchcase(name.casefold(), pattern.casefold()) for name in names)
