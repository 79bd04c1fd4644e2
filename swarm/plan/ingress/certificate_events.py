"""Decides which changes to a host's certificate are cluster events, and describes them. Pure.

Every user may read these events, so they contain only what the certificate itself or `swarm route ls` would show.
"""

from __future__ import annotations

from datetime import UTC, datetime
from enum import StrEnum

from swarm.model.certificates import HostCertificate


class CertificateAction(StrEnum):
    """The action of an event about a certificate."""

    ISSUE = "issue"
    RENEW = "renew"
    SET = "set"
    """An admin has set a custom certificate."""
    REMOVE = "remove"
    FAIL = "fail"
    """An attempt to obtain or renew the host's certificate has failed. Failed retries are not reported."""


def describe_certificate_change(
    before: HostCertificate | None, after: HostCertificate | None
) -> tuple[CertificateAction, str] | None:
    """Return the action and the text of the event for a change to a record, or None if the change causes no event."""
    old_chain = "" if before is None else before.chain
    if after is None or (old_chain and not after.chain):
        return (CertificateAction.REMOVE, "") if old_chain else None
    if after.chain != old_chain:
        text = (
            f"issued by {after.issuer}, valid until {datetime.fromtimestamp(after.not_after, UTC):%Y-%m-%d %H:%M} UTC"
        )
        if after.is_custom:
            return CertificateAction.SET, text
        return (
            CertificateAction.RENEW if before and old_chain and not before.is_custom else CertificateAction.ISSUE,
            text,
        )
    # Retries must not cause events. The problem's text is ignored, because it can change with each attempt. After a
    # failed order, its kind is ignored too, because the results of the leader's checks alternate with the CA's errors.
    is_new_problem = (
        before is None or not before.problem or (before.problem_kind is not after.problem_kind and not before.failures)
    )
    return (CertificateAction.FAIL, after.problem) if after.problem and is_new_problem else None
