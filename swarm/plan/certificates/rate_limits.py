"""Keeps orders within the CA's rate limits. Pure.

Let's Encrypt enforces its limits with token buckets (https://letsencrypt.org/docs/rate-limits/), and the store holds a
copy of each bucket that is not full. A token is taken in the transaction that starts the order, so the count stays
correct when the leader changes. Other CAs have different limits or none, and are expected to signal them with
Retry-After. Only the limit on failed validations is applied to every CA.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.certificates import AcmeRateBucket
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.ids import Instant
from swarm.model.specs.routes import LETS_ENCRYPT_URL
from swarm.model.store.view import StoreView

HOUR_S, DAY_S, WEEK_S = 3600.0, 86_400.0, 604_800.0
MARGIN_S = 300.0
"""A safety margin, in seconds, that is added to a bucket's refill time. The leader takes a token before it sends the
request, whereas the CA takes its token when the request arrives.
"""
RENEWAL_EXEMPTION_S = 120 * DAY_S
"""Seconds after a certificate's issuance during which Let's Encrypt treats another order for the host as a renewal,
even if the certificate has expired. Renewals are exempt from the limits per domain and per account.
"""
_SECOND_LEVEL_LABELS = ("ac", "co", "com", "edu", "go", "gov", "ltd", "me", "ne", "net", "or", "org", "plc", "sch")


@frozen
class RateLimit:
    """A limit of `count` events per `period_s`, for one account, domain or host."""

    bucket_id: str
    count: int
    period_s: float
    description: str
    is_refundable: bool = False
    """Whether the limit counts certificates rather than orders, so that a failed order gets its token back."""
    reserve: int = 0
    """The number of tokens that must remain in the bucket, for other hosts, after an order has taken its token."""

    @property
    def interval_s(self) -> float:
        """The number of seconds that the bucket needs to regain one token."""
        return self.period_s / self.count


def guess_registered_domain(host: str) -> str:
    """Return the domain under which Let's Encrypt counts a host, such as `example.com` or `example.co.uk`.

    This approximates the Public Suffix List. It errs toward grouping too many hosts, which delays orders but exceeds
    no limit.
    """
    labels = host.split(".")
    has_second_level = len(labels) > 2 and len(labels[-1]) == 2 and labels[-2] in _SECOND_LEVEL_LABELS
    return ".".join(labels[-3 if has_second_level else -2 :])


def get_failure_limit(directory_url: str, host: str) -> RateLimit:
    """Return the limit on failed validations. Its token is taken when an order fails, not when it starts."""
    return RateLimit(f"failures {host} {directory_url}", 5, HOUR_S, f"5 failed validations an hour for {host}")


def list_order_limits(directory_url: str, host: str, *, is_renewal: bool, is_doubtful: bool = False) -> list[RateLimit]:
    """Return the rate limits that a new order for the host counts against. The list is empty unless the CA is Let's
    Encrypt.

    `is_doubtful` means that the order is likely to fail, because the host's address check or its previous order has
    failed. Such an order must leave half of the account's limit on new orders to other hosts.
    """
    if directory_url != LETS_ENCRYPT_URL:
        return []
    limits = [RateLimit(f"duplicates {host}", 5, WEEK_S, f"5 certificates a week for {host}", is_refundable=True)]
    if not is_renewal:
        domain = guess_registered_domain(host)
        limits += [
            RateLimit(f"domain {domain}", 50, WEEK_S, f"50 new certificates a week for {domain}", is_refundable=True),
            RateLimit("orders", 300, 3 * HOUR_S, "300 new orders in 3 hours", reserve=150 if is_doubtful else 0),
        ]
    return limits


def _get_full_at(view: StoreView, limit: RateLimit, now: Instant) -> float:
    bucket = view.certificates.get_bucket(limit.bucket_id)
    return now if bucket is None or _is_obsolete(bucket, now) else bucket.full_at


def _is_obsolete(bucket: AcmeRateBucket, now: Instant) -> bool:
    """Return True if the bucket is full, or if it was written by a clock that was far ahead."""
    return not now - MARGIN_S < bucket.full_at <= now + WEEK_S + DAY_S


def compute_token_wait_s(view: StoreView, limit: RateLimit, now: Instant) -> float:
    """Return the seconds until the limit allows another order, or 0 if it does now."""
    tolerance_s = limit.period_s - (1 + limit.reserve) * limit.interval_s
    return max(0.0, _get_full_at(view, limit, now) + MARGIN_S - tolerance_s - now)


def take_tokens(view: StoreView, limits: Iterable[RateLimit], now: Instant) -> Transaction:
    """Return the changes that take one token from each limit's bucket."""
    changes: list[Change] = []
    for limit in limits:
        full_at = Instant(max(now, _get_full_at(view, limit, now)) + limit.interval_s)
        bucket = view.certificates.get_bucket(limit.bucket_id)
        changes.append(
            Update(evolve(bucket, full_at=full_at)) if bucket else Create(AcmeRateBucket(limit.bucket_id, full_at))
        )
    return tuple(changes)


def refund_tokens(view: StoreView, host: str, bucket_ids: Iterable[str]) -> Transaction:
    """Return the changes that give back the tokens of an order for which no certificate was issued."""
    limits = {limit.bucket_id: limit for limit in list_order_limits(LETS_ENCRYPT_URL, host, is_renewal=False)}
    buckets = [view.certificates.get_bucket(id) for id in bucket_ids if id in limits]
    return tuple(
        [Update(evolve(each, full_at=Instant(each.full_at - limits[each.id].interval_s))) for each in buckets if each]
    )


def list_obsolete_buckets(view: StoreView, now: Instant) -> list[Delete]:
    """Return the deletions of the buckets that no longer limit anything."""
    buckets = view.certificates.list_buckets()
    return [Delete(Kind.ACME_BUCKET, each.id, each.version) for each in buckets if _is_obsolete(each, now)]


class TokenQueues:
    """A schedule of retries for the hosts that are waiting for a rate limit.

    Hosts that wait for the same bucket get retry times one refill interval apart, so that each new token wakes only one
    host. The schedule is only a hint and is kept in the leader's memory. The bucket is checked again at each retry.
    """

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}

    def assign_turn(self, limit: RateLimit, wait_s: float, now: Instant) -> Instant:
        """Add a host to the limit's queue, and return the time at which it should retry.

        `wait_s` is the number of seconds until the bucket has its next token. A host whose turn would be more than a
        day away is not queued, and retries after a day or after `wait_s`, whichever is later.
        """
        self._ends = {id: end for id, end in self._ends.items() if end > now}
        turn = max(now + wait_s, self._ends.get(limit.bucket_id, 0.0) + limit.interval_s)
        if turn > now + DAY_S:  # the hosts ahead may be removed meanwhile
            return Instant(now + max(wait_s, DAY_S))
        self._ends[limit.bucket_id] = turn
        return Instant(turn)
