"""Tests what webhooks are sent, how failures are retried, and that no error reveals a URL."""

from __future__ import annotations

import json

import pytest
from attrs import evolve
from hypothesis import example, given
from hypothesis import strategies as st

from swarm.model.alerts import Alert, Webhook
from swarm.model.changes import Create
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.store.store import Store
from swarm.plan.alerts import delivery
from swarm.plan.alerts.delivery import AlertBatch, WebhookResponse, record_attempt, select_batch
from swarm.plan.alerts.payload import build_alert_request, build_test_request
from swarm.plan.alerts.planner import ALERT_NAME_BYTES_MAX, ALERT_TEXT_BYTES_MAX, sanitize_alert_text
from swarm.plan.alerts.transitions import AlertTransition
from swarm.plan.alerts.webhooks import WEBHOOKS_MAX, build_webhook, find_webhooks
from swarm.plan.restore import restore_cluster_state
from tests.plan.world import World

NOW = Instant(1_800_000_000.123456)
URL = "https://canary.test/canary"
WEBHOOK = Webhook("ops", URL)
OK = WebhookResponse(200)


def make_alert(fired: int, resolved: int = 0) -> Alert:
    return Alert(f"{fired:025}", "service-down", str(fired), "web", "web is down", NOW, fired, NOW, resolved)


def make_store(*objects: Alert | Webhook) -> Store:
    store = Store()
    store.load(objects)
    return store


def deliver_all(store: Store, webhook: Webhook) -> list[AlertBatch]:
    batches = []
    while (batch := select_batch(store, webhook)) is not None:
        batches.append(batch)
        webhook = record_attempt(webhook, batch, OK, NOW)
    assert webhook.cursor == store.alerts.last_number
    return batches


def list_numbers(batches: list[AlertBatch]) -> list[int]:
    return [transition.number for batch in batches for transition in batch.transitions]


@given(st.integers(0, 600), st.sets(st.integers(1, 599), max_size=20))
def test_every_transition_is_delivered_in_order_or_counted_as_dropped(count: int, pruned: set[int]) -> None:
    store = make_store(
        *(make_alert(number) for number in range(1, count + 1) if number not in pruned or number == count)
    )
    batches = deliver_all(store, WEBHOOK)
    numbers = list_numbers(batches)
    assert numbers == sorted(set(numbers)) and len(batches) <= 10
    assert len(numbers) + sum(batch.dropped for batch in batches) == count


def test_new_webhook_gets_firing_alerts_but_no_history() -> None:
    store = make_store(make_alert(1, 2), make_alert(3), make_alert(4, 5))
    webhook = build_webhook(store, "", URL, NOW)
    assert list_numbers(deliver_all(store, webhook)) == [3]
    (batch,) = deliver_all(make_store(make_alert(1, 2), make_alert(3, 6), make_alert(4, 5)), webhook)
    assert (list_numbers([batch]), batch.dropped) == ([3, 6], 0)


def test_failed_delivery_is_retried_with_capped_backoff() -> None:
    store, webhook, delays = make_store(make_alert(1)), WEBHOOK, []
    for _ in range(7):
        batch = select_batch(store, webhook)
        assert batch is not None
        webhook = record_attempt(webhook, batch, WebhookResponse(503), NOW)
        delays.append(round(delivery.compute_delivery_delay_s(webhook, NOW)))
    assert delays == [10, 20, 40, 80, 160, 300, 300]
    assert webhook.error == "the receiver responded with HTTP 503 Service Unavailable"
    assert delivery.compute_delivery_delay_s(webhook, Instant(NOW - 86400)) == 300, "the clock was set back"
    assert list_numbers(deliver_all(store, webhook)) == [1]


@pytest.mark.parametrize(
    ("header", "delay_s"),
    [
        ("120", 120),
        ("1", 10),
        ("9" * 5000, 3600),
        ("Fri, 15 Jan 2027 08:02:00 GMT", 120),
        ("Fri Jan 15 08:02:00 2027", 120),
        ("Fri, 15 Jan 2027 07:00:00 GMT", 10),
        ("Fri, 15 Jan 99999999999999999999 08:00:00 GMT", 10),
        ("-5", 10),
        ("nan", 10),
        ("\xb2", 10),
    ],
    ids=lambda value: str(value)[:30],
)
def test_retry_after_extends_only_the_next_delay(header: str, delay_s: int) -> None:
    batch = AlertBatch((), 0, 1)
    webhook = record_attempt(WEBHOOK, batch, WebhookResponse(429, retry_after=header), NOW)
    assert round(delivery.compute_delivery_delay_s(webhook, NOW)) == delay_s
    assert round(delivery.compute_delivery_delay_s(record_attempt(webhook, batch, OK, NOW), NOW)) == 10


def test_rejected_batch_does_not_block_later_alerts() -> None:
    store, webhook = make_store(make_alert(1)), WEBHOOK
    while (batch := select_batch(store, webhook)) is not None:
        webhook = record_attempt(webhook, batch, WebhookResponse(400), NOW)
    assert webhook.failures == delivery.REJECTED_ATTEMPTS_MAX
    (batch,) = deliver_all(make_store(make_alert(1, 2)), webhook)
    assert (list_numbers([batch]), batch.dropped) == ([2], 1)
    assert "dropped: 1." in json.loads(build_alert_request("c", batch).body)["text"]


def restore_backup(*objects: Alert | Webhook, keeps_webhooks: bool = True) -> Store:
    world = World()
    world.commit(*map(Create, objects))
    restore_cluster_state(world.store, Node(NodeId("new")), NOW, "m9", keeps_webhooks=keeps_webhooks)
    return world.store


def test_restore_is_announced_once_and_before_the_backlog() -> None:
    store = restore_backup(make_alert(1), make_alert(2), evolve(WEBHOOK, cursor=1, failures=9, attempted_at=NOW))
    (webhook,) = store.alerts.list_webhooks()
    assert delivery.compute_delivery_delay_s(webhook, NOW) == 0
    announcement, backlog = deliver_all(store, webhook)
    document = json.loads(build_alert_request("c", announcement).body)
    assert (document["status"], document["alerts"]) == ("restored", []) and "backup on m9" in document["message"]
    assert list_numbers([backlog]) == [2]


def test_restore_is_announced_to_a_webhook_that_is_up_to_date() -> None:
    (webhook,) = restore_backup(WEBHOOK).alerts.list_webhooks()
    assert webhook.is_behind(0) and not WEBHOOK.is_behind(0)


def test_rehearsal_can_be_restored_without_webhooks() -> None:
    assert not restore_backup(WEBHOOK, keeps_webhooks=False).alerts.list_webhooks()


def test_redirect_and_unknown_status_are_failures() -> None:
    assert "redirects are not followed" in delivery.describe_failure(WebhookResponse(302))
    assert delivery.describe_failure(WebhookResponse(599)).endswith("HTTP 599")
    assert delivery.describe_failure(WebhookResponse(error="timed out")) == "timed out"


@given(st.text('a <>&@]("\\\n\0é', max_size=10))
@example("<!channel> @here [x](http://a) ")
@example("&")
@example('"')
@example("\U0001f600\n\ud800")
def test_largest_request_fits_every_receiver_and_notifies_nobody(text: str) -> None:
    name = sanitize_alert_text(text * 300, ALERT_NAME_BYTES_MAX)
    alert = evolve(make_alert(1), name=name, text=sanitize_alert_text(text * 300))
    assert len(alert.text.encode()) <= ALERT_TEXT_BYTES_MAX and alert.text.isprintable()
    batch = AlertBatch((AlertTransition(alert, True),) * delivery.BATCH_TRANSITIONS_MAX, 10**6, 1)
    body = build_alert_request("c" * 25, batch).body
    document = json.loads(body)
    assert len(body) < 32 * 1024 and len(document["text"]) <= 2000 and len(document["message"].encode()) <= 4096
    assert not {"<", ">"} & set(document["text"]) and "](" not in document["text"]
    assert document["text"].count("@") == document["text"].count("@\u200b")
    assert document["alerts"][0]["description"] == alert.text


def test_request_has_the_documented_fields() -> None:
    alert = evolve(make_alert(1, 2), resolution="the service is running again")
    request = build_alert_request("c" * 25, AlertBatch((AlertTransition(alert, False),), 0, 2))
    line = "service-down web: the service is running again"
    entry = {"id": alert.id, "status": "resolved", "kind": "service-down", "name": "web", "description": line}
    assert json.loads(request.body) == {
        "text": f"swarm cccccccccccc: 1 resolved\nRESOLVED {line}",
        "title": "swarm cccccccccccc: 1 resolved",
        "message": f"RESOLVED {line}",
        "status": "resolved",
        "cluster": "c" * 25,
        "alerts": [{**entry, "fired_at": NOW, "resolved_at": NOW}],
        "dropped": 0,
    }
    assert {("X-Template", "yes"), ("X-Message", "{{.message}}")} <= set(request.headers)
    assert json.loads(build_test_request("c", "ops").body)["status"] == "test"


@pytest.mark.parametrize(
    ("name", "url", "code"),
    [
        ("", "canary", ErrorCode.INVALID),
        ("", "file:///canary", ErrorCode.INVALID),
        ("", "https:///canary", ErrorCode.INVALID),
        ("", "https://canary..test/", ErrorCode.INVALID),
        ("", "https://canary.test:canary/", ErrorCode.INVALID),
        ("", "https://canary.test:0/", ErrorCode.INVALID),
        ("", "https://[canary/", ErrorCode.INVALID),
        ("", f"{URL}\r\nHost: x", ErrorCode.INVALID),
        ("", URL * 100, ErrorCode.INVALID),
        (URL, f"{URL}2", ErrorCode.INVALID),
        ("", URL, ErrorCode.EXISTS),
        ("ops", f"{URL}2", ErrorCode.EXISTS),
    ],
    ids=lambda value: str(value)[:30],
)
def test_refusal_does_not_repeat_the_url(name: str, url: str, code: ErrorCode) -> None:
    with pytest.raises(SwarmError) as refusal:
        build_webhook(make_store(WEBHOOK), name, url, NOW)
    assert refusal.value.code is code and "canary" not in f"{refusal.value.text} {refusal.value.details} {WEBHOOK}"


def test_webhooks_get_free_names_up_to_the_limit() -> None:
    store = Store()
    for number in range(WEBHOOKS_MAX):
        store.load([build_webhook(store, "", f"{URL}{number}", NOW)])
    assert [webhook.url for webhook in find_webhooks(store, ["webhook-2", "webhook-2"])] == [f"{URL}1"]
    with pytest.raises(SwarmError, match="maximum"):
        build_webhook(store, "", URL, NOW)
    with pytest.raises(SwarmError, match="there is no webhook ops"):
        find_webhooks(store, ["ops"])


def test_resolved_alerts_do_not_push_a_firing_one_out_of_the_message() -> None:
    store = make_store(*(make_alert(it, it + 1) for it in range(1, 13, 2)), evolve(make_alert(13), text="db is down"))
    lines = json.loads(build_alert_request("cluster", select_batch(store, WEBHOOK)).body)["message"].splitlines()
    assert lines[-2:] == ["FIRING db is down", "... and 3 more. Run: swarm alert status --all"]
