"""Builds the transactions that record the progress of an ACME certificate order. Pure.

An order is preceded by an address check, which tests whether the host points at this cluster (`address_check.py`). This
module records the result of that check, and the start, failure and completion of the order.
"""

from __future__ import annotations

from attrs import evolve

from swarm.backoff import compute_backoff_delay_s
from swarm.ca.server_certificates import ValidCertificate
from swarm.model.certificates import AcmeOrder, CertificateProblem, HostCertificate
from swarm.model.changes import Transaction
from swarm.model.ids import NEVER, Instant
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.certificates import rate_limits
from swarm.plan.certificates.problems import AcmeError, Problem, describe_redirect_loop, sanitize_text
from swarm.plan.certificates.rate_limits import DAY_S, HOUR_S, WEEK_S, TokenQueues
from swarm.plan.certificates.renewal import compute_default_renewal
from swarm.plan.certificates.steps import (
    abandon_order,
    clear_attempts,
    compute_ca_digest,
    get_record,
    save_record,
    set_problem,
)

OUTAGE_RETRY_DELAY_S, REFUSAL_RETRY_DELAY_S = 5.0, 60.0
"""The initial retry delays, in seconds, after an outage of the CA and after a refusal by the CA. Each failure doubles
the delay.
"""
ORDER_AGE_S_MAX = DAY_S
"""The age at which an order that makes no progress is replaced by a new one."""
PROBLEM_REWRITE_DELAY_S = 300.0
"""The minimum time between two writes of an address check's result. Without it, whoever controls a host's DNS could
cause a write at every check.
"""
ISSUER_LENGTH_MAX = 100
_EARLY_PROBLEMS = (CertificateProblem.NONE, CertificateProblem.NO_PROXY, CertificateProblem.NO_DNS)
_PROBLEMS_HIDDEN_FROM_CHECK = (CertificateProblem.CAA, CertificateProblem.NEEDS_CUSTOM, CertificateProblem.CA_ERROR)


def should_order(record: HostCertificate, problem: Problem | None, now: Instant) -> bool:
    """Return True if a certificate should be ordered now. `problem` is the result of the address check, or None if it
    passed.

    The check can fail although the CA would succeed, if the leader cannot reach the cluster's own public address (no
    hairpin NAT). An order is therefore placed even after a failed check: at once if port 80 looks closed or the host
    already has a certificate, and otherwise when the backoff ends.
    """
    if problem is None or record.is_requested:
        return True
    looks_closed = problem.kind is CertificateProblem.PORT_CLOSED
    if now >= record.next_attempt_at:
        return record.awaits_check or looks_closed or bool(record.chain)
    return looks_closed and not record.failures


def _mark_failing(view: StoreView, record: HostCertificate, now: Instant) -> HostCertificate:
    digest = compute_ca_digest(get_ingress_settings(view))
    return evolve(record, failing_since=record.failing_since or now, ca_digest=digest, is_requested=False)


def _rank_problem(kind: CertificateProblem) -> int:
    """Return a number that is higher the closer a host with this kind of problem is to getting a certificate.

    A problem with a higher rank than the stored one is written without waiting for `PROBLEM_REWRITE_DELAY_S`. That
    cannot cause many writes, because there are only a few ranks.
    """
    return _EARLY_PROBLEMS.index(kind) if kind in _EARLY_PROBLEMS else len(_EARLY_PROBLEMS)


def record_failed_check(view: StoreView, host: str, problem: Problem, now: Instant) -> Transaction:
    """Return the transaction that stores the problem that a failed address check has found.

    After repeated failures, the transaction is empty if the problem is already stored, if the record holds a more
    reliable error from the CA, or if `PROBLEM_REWRITE_DELAY_S` postpones the write.
    """
    record = get_record(view, host)
    if not record.awaits_check:
        record = evolve(_mark_failing(view, record, now), awaits_check=True, next_attempt_at=Instant(now + HOUR_S))
    elif record.problem_kind in _PROBLEMS_HIDDEN_FROM_CHECK:
        return ()  # keep the CA's error, which is more reliable than the address check
    elif record.failures and record.problem_kind is problem.kind is CertificateProblem.PORT_CLOSED:
        return ()  # behind NAT the check always fails, and only the CA's error names the cause
    elif now < record.changed_at + PROBLEM_REWRITE_DELAY_S and _rank_problem(problem.kind) <= _rank_problem(
        record.problem_kind
    ):
        return ()
    return save_record(view, set_problem(record, problem), now)


def _apply_passed_check(record: HostCertificate) -> HostCertificate:
    """Return the record with its failures reset if the previous address check had failed. Call this after a check has
    passed.
    """
    if not record.awaits_check:
        return record
    return evolve(record, failures=0, awaits_check=False) if record.chain else clear_attempts(record)


def start_order(
    view: StoreView, host: str, key: str, problem: Problem | None, queues: TokenQueues, now: Instant
) -> Transaction:
    """Return the changes that store a new order and take its rate limit tokens, or that postpone the order if a limit
    has been reached.

    `key` is the private key of the future certificate. `problem` is the result of the address check, or None if it
    passed.
    """
    record, settings = get_record(view, host), get_ingress_settings(view)
    url = settings.acme_url
    if problem is None:
        record = _apply_passed_check(record)
    is_renewal = record.directory_url == url and now < record.not_before + rate_limits.RENEWAL_EXEMPTION_S
    is_doubtful = problem is not None or record.failures > 0
    limits = rate_limits.list_order_limits(url, host, is_renewal=is_renewal, is_doubtful=is_doubtful)
    checked = [*limits, rate_limits.get_failure_limit(url, host)]
    wait_s, limit = max(
        ((rate_limits.compute_token_wait_s(view, each, now), each) for each in checked), key=lambda pair: pair[0]
    )
    if wait_s and problem is not None:
        # Report the failed check, which is more useful than the rate limit, and keep checking so that a fix is noticed.
        record = set_problem(_mark_failing(view, record, now), problem)
        delay_s = max(wait_s, _compute_delay_limit_s(record, now))
        record = evolve(record, awaits_check=True, failures=record.failures + 1, next_attempt_at=Instant(now + delay_s))
        return save_record(view, record, now)
    if wait_s:
        limited = Problem(
            CertificateProblem.RATE_LIMIT, f"waiting to stay within the CA's limit of {limit.description}"
        )
        record = set_problem(_mark_failing(view, record, now), limited)
        turn = queues.assign_turn(limit, wait_s + 1.0, now)
        return save_record(view, evolve(record, awaits_check=False, next_attempt_at=turn), now)
    order = AcmeOrder(url, key, now, buckets=tuple([each.bucket_id for each in limits if each.is_refundable]))
    record = evolve(
        record, order=order, awaits_check=problem is not None, is_requested=False, next_attempt_at=NEVER,
        ca_digest=compute_ca_digest(settings),
    )  # fmt: skip
    return (*save_record(view, record, now), *rate_limits.take_tokens(view, limits, now))


def record_order_url(view: StoreView, host: str, url: str, now: Instant) -> Transaction:
    record = get_record(view, host)
    assert record.order is not None, "the caller has checked that the order is still open"
    return save_record(view, evolve(record, order=evolve(record.order, url=url)), now)


def discard_unplaced_order(view: StoreView, host: str, now: Instant) -> Transaction:
    """Return the changes that drop an order that an earlier leader started without storing the URL from the CA's
    response.

    The CA may have created the order, so the token for the rate limit on new orders is not refunded. The CA cannot have
    validated the order, so the tokens for the limits on issued certificates are refunded.
    """
    record = get_record(view, host)
    assert record.order is not None, "the caller has checked that the order is still open"
    refunds = rate_limits.refund_tokens(view, host, record.order.buckets)
    is_early = bool(record.chain) and now < record.renew_at  # only `swarm cert renew` orders this early
    return (*save_record(view, evolve(record, order=None, is_requested=is_early), now), *refunds)


def record_failure(
    view: StoreView, host: str, error: AcmeError, problem: Problem, now: Instant, *, follows_passed_check: bool = False
) -> Transaction:
    """Return the changes that store a failed attempt and the time of the next one.

    `follows_passed_check` is True if the address check passed, but the attempt failed before the order was stored.
    """
    record = get_record(view, host)
    record = _mark_failing(view, _apply_passed_check(record) if follows_passed_check else record, now)
    order = record.order
    bucket_changes: Transaction = ()
    if order is not None and (error.ends_order or not order.url or now > order.started_at + ORDER_AGE_S_MAX):
        # Once an order has been placed, only a failed validation proves that no certificate was issued.
        is_unissued = not order.url or (error.ends_order and not error.status and bool(error.type))
        refunds = rate_limits.refund_tokens(view, host, order.buckets if is_unissued else ())
        bucket_changes = (*refunds, *abandon_order(view, record, now))
        record = evolve(record, order=None)
    failures = record.failures + 1
    limit_s = _compute_delay_limit_s(record, now)
    is_limited = problem.kind is CertificateProblem.RATE_LIMIT
    lacks_dns = record.awaits_check and record.problem_kind is CertificateProblem.NO_DNS and not record.chain
    if lacks_dns or (record.awaits_check and error.ends_order):
        delay_s = limit_s
    elif error.ends_order or is_limited:
        delay_s = compute_backoff_delay_s(REFUSAL_RETRY_DELAY_S, limit_s, failures)
    else:
        delay_s = compute_backoff_delay_s(OUTAGE_RETRY_DELAY_S, HOUR_S, failures)
    # Cap the CA's Retry-After delay. Retrying too early costs only a refused request, whereas waiting until the
    # certificate has expired takes the host down.
    retry_after_s_max = max(HOUR_S, (record.not_after - now) / 2) if now < record.not_after else WEEK_S
    delay_s = max(delay_s, min(error.retry_after_s, retry_after_s_max, WEEK_S))
    record = evolve(
        record if lacks_dns else set_problem(record, problem),  # without DNS, the failure was expected
        failures=failures,
        next_attempt_at=Instant(now + delay_s),
        # A check that passes must not cut short a delay that the CA has asked for.
        awaits_check=record.awaits_check and not is_limited and not error.retry_after_s,
    )
    return (*save_record(view, record, now), *bucket_changes)


def _compute_delay_limit_s(record: HostCertificate, now: Instant) -> float:
    """Return the longest delay between two orders: an hour on the first day of failures, and then a day.

    The delay is shortened to a tenth of the current certificate's remaining lifetime, but to no less than an hour, so
    that a certificate that is about to expire gets several more attempts.
    """
    if now < record.failing_since + DAY_S:
        return HOUR_S
    return min(DAY_S, max(HOUR_S, (record.not_after - now) / 10)) if now < record.not_after else DAY_S


def set_certificate(record: HostCertificate, certificate: ValidCertificate) -> HostCertificate:
    """Return the record with the new certificate, and with its open order, backoff and failure state cleared."""
    return evolve(
        clear_attempts(record),
        chain=certificate.chain,
        key=certificate.key,
        issuer=sanitize_text(certificate.issuer)[:ISSUER_LENGTH_MAX],
        not_before=Instant(certificate.not_before),
        not_after=Instant(certificate.not_after),
    )


def record_issuance(view: StoreView, host: str, certificate: ValidCertificate, now: Instant) -> Transaction:
    """Return the transaction that stores a newly issued certificate, closes the host's order and schedules the renewal."""
    record = get_record(view, host)
    assert record.order is not None, "the caller has checked that the order is still open"
    renew_at = compute_default_renewal(certificate.not_before, certificate.not_after, now)
    issued = evolve(set_certificate(record, certificate), directory_url=record.order.directory_url, renew_at=renew_at)
    return save_record(view, issued, now)


def record_redirect_check(view: StoreView, host: str, has_loop: bool, now: Instant) -> Transaction:
    """Return the transaction that records whether requests for the host run into a redirect loop.

    The transaction is empty if nothing changes, or if the record holds a problem with obtaining the certificate, which
    takes precedence.
    """
    record = get_record(view, host)
    if record.awaits_check or record.problem_kind not in (CertificateProblem.NONE, CertificateProblem.REDIRECT_LOOP):
        return ()
    return save_record(view, set_problem(record, describe_redirect_loop(host) if has_loop else None), now)
