"""Tests the ACME client against scripted responses, for the behavior of public CAs that Pebble does not show."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import pytest
import trio
import trio.testing
from attrs import evolve

from swarm.model.certificates import AcmeAccount
from swarm.plan.certificates.problems import AcmeError
from swarm.plan.certificates.renewal import RenewalWindow
from swarm.ports.network.internet import InternetError, InternetFailure, InternetRequest, InternetResponse
from swarm.testing.doubles.certificate_signer import make_test_key
from swarm.testing.doubles.internet import SimInternet
from swarm.wire.acme import BAD_NONCE_ATTEMPTS_MAX, AcmeClient

T = TypeVar("T")
BASE, HOST, KEY = "https://ca.test/", "shop.example.com", make_test_key(1)
ACCOUNT = AcmeAccount(BASE + "directory", KEY, "thumbprint", url=BASE + "account")
DATE = "Sun, 06 Dec 2026 10:00:00 GMT"
DIRECTORY = {name: BASE + name for name in ("newNonce", "newAccount", "newOrder", "renewalInfo")}
CHAIN = InternetResponse(200, body=b"chain")


def make_json(document: object, status: int = 200, **headers: str) -> InternetResponse:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return InternetResponse(status, named, json.dumps(document).encode())


def make_problem(status: int, kind: str, **headers: str) -> InternetResponse:
    return make_json({"type": f"urn:ietf:params:acme:error:{kind}", "detail": kind}, status, **headers)


def make_order(status: str, error: object = None, **headers: str) -> InternetResponse:
    urls = {"authorizations": [BASE + "authz"], "finalize": BASE + "finalize", "certificate": BASE + "chain"}
    return make_json({"status": status, "error": error, **urls}, 200, **headers)


def make_authorization(status: str, challenge_status: str, kind: str = "http-01", **more: object) -> InternetResponse:
    challenge = {"type": kind, "status": challenge_status, "url": BASE + "challenge", **more}
    return make_json({"status": status, "challenges": [challenge]})


class ScriptedCa:
    """A CA that answers each path with its responses in turn, and then repeats the last one."""

    def __init__(self, **script: list[InternetResponse]) -> None:
        self.script = {"directory": [make_json(DIRECTORY)], "newNonce": [InternetResponse(200)], **script}
        self.requests: list[tuple[str, float, bytes]] = []
        self.delays_s: dict[str, float] = {}
        self.headers = {"date": DATE, "replay-nonce": "nonce"}
        self.internet = SimInternet(servers={"ca.test": self._serve})

    async def _serve(self, request: InternetRequest) -> InternetResponse:
        path = request.url.removeprefix(BASE).partition("/")[0]
        self.requests.append((path, trio.current_time(), request.body))
        await trio.sleep(self.delays_s.get(path, 0))
        responses = self.script[path]
        response = responses.pop(0) if len(responses) > 1 else responses[0]
        return response if path == "directory" else evolve(response, headers={**self.headers, **response.headers})

    def run(self, call: Callable[[AcmeClient], Awaitable[T]]) -> T:
        client = AcmeClient(self.internet, ACCOUNT.directory_url, "", lambda date: None)
        return trio.run(call, client, clock=trio.testing.MockClock(autojump_threshold=0))

    def complete_order(self) -> bytes:
        return self.run(lambda client: client.complete_order(ACCOUNT, BASE + "order", HOST, KEY))

    def list_times(self, path: str) -> list[float]:
        return [at for name, at, _ in self.requests if name == path]

    def list_payloads(self, path: str) -> list[Any]:
        bodies = [json.loads(body) for name, _, body in self.requests if name == path]
        return [json.loads(urlsafe_b64decode(body["payload"] + "==")) for body in bodies]


def test_reused_authorization_and_asynchronous_finalization() -> None:
    processing = make_order("processing", retry_after="3")
    ca = ScriptedCa(order=[make_order("ready"), processing, make_order("valid")], finalize=[processing], chain=[CHAIN])
    assert ca.complete_order() == b"chain"
    assert ca.list_times("order") == [0, 3, 6] and len(ca.list_payloads("finalize")) == 1


def test_challenge_is_answered_once() -> None:
    ca = ScriptedCa(
        order=[*[make_order("pending")] * 3, make_order("valid")],
        authz=[make_authorization(*each) for each in (("pending",) * 2, ("pending", "processing"), ("valid",) * 2)],
        challenge=[make_json({})],
        chain=[CHAIN],
    )
    assert ca.complete_order() == b"chain" and ca.list_payloads("challenge") == [{}]


UNREACHABLE = {"type": "urn:ietf:params:acme:error:connection", "detail": "could not connect"}


@pytest.mark.parametrize("duration_s", [0, 30])
def test_challenge_that_stays_pending_with_an_error_fails_the_order(duration_s: float) -> None:
    """step-ca validates during the request, and leaves it to the client to try again."""
    failed = make_json({"status": "pending", "error": UNREACHABLE})
    ca = ScriptedCa(order=[make_order("pending")], authz=[make_authorization("pending", "pending")], challenge=[failed])
    ca.delays_s["challenge"] = duration_s
    with pytest.raises(AcmeError, match="says: could not connect") as failure:
        ca.complete_order()
    assert (failure.value.type, failure.value.ends_order, len(ca.list_times("challenge"))) == ("connection", True, 1)


@pytest.mark.parametrize("status", ["pending", "processing"])
def test_ca_that_repeats_a_validation_gets_time_and_then_its_error_is_reported(status: str) -> None:
    script = {"challenge": [make_json({"status": "processing"})], "chain": [CHAIN]}
    authorizations = [
        make_authorization("pending", "pending"),
        make_authorization("pending", status, error=UNREACHABLE),
    ]
    ca = ScriptedCa(order=[*[make_order("pending")] * 3, make_order("valid")], authz=[*authorizations], **script)
    assert ca.complete_order() == b"chain"
    ca = ScriptedCa(order=[make_order("pending")], authz=authorizations, **script)
    with pytest.raises(AcmeError, match="says: could not connect") as failure:
        ca.complete_order()
    assert (failure.value.type, failure.value.ends_order) == ("connection", False)


def test_order_and_chain_that_have_not_reached_a_database_replica_are_requested_again() -> None:
    missing = make_problem(404, "malformed")
    ca = ScriptedCa(order=[missing, make_order("valid")], chain=[missing, missing, CHAIN])
    assert ca.complete_order() == b"chain"


@pytest.mark.parametrize(
    ("order", "authorization", "text", "ends_order"),
    [
        (make_problem(404, "malformed"), CHAIN, "says: malformed", True),
        (make_problem(400, "badNonce"), CHAIN, "says: badNonce", False),
        (InternetResponse(502, body=b"<html>"), CHAIN, "status 502", False),
        (InternetResponse(200, body=b"<html>"), CHAIN, "not an ACME document", False),
        (make_json({"status": "valid", "certificate": "http://ca.test/"}), CHAIN, "HTTPS URL", False),
        (make_order("processing"), CHAIN, "not completed the order yet", False),
        (
            make_order("invalid", {"subproblems": [{"detail": "CAA"}]}),
            make_authorization("valid", "valid"),
            "CAA",
            True,
        ),
        (make_order("invalid"), make_authorization("invalid", "invalid", error={"detail": "dns"}), "says: dns", True),
        (make_order("pending"), make_authorization("pending", "pending", "dns-01"), "no HTTP-01", True),
    ],
)
def test_failed_order(order: InternetResponse, authorization: InternetResponse, text: str, ends_order: bool) -> None:
    ca = ScriptedCa(order=[order], authz=[authorization])
    with pytest.raises(AcmeError, match=text) as failure:
        ca.complete_order()
    assert failure.value.ends_order == ends_order and len(ca.list_times("order")) <= BAD_NONCE_ATTEMPTS_MAX + 5


@pytest.mark.parametrize(
    ("header", "delay_s"),
    [
        ("120", 120),
        ("Sun, 06 Dec 2026 11:00:00 GMT", 3600),
        ("Sunday, 06-Dec-26 11:00:00 GMT", 3600),
        ("Sun Dec  6 11:00:00 2026", 3600),
        ("Sun, 06 Dec 2026 09:00:00 GMT", 0),
        ("-1", 0),
        ("soon", 0),
    ],
)
def test_retry_after_is_seconds_or_a_date_on_the_clock_of_the_ca(header: str, delay_s: float) -> None:
    ca = ScriptedCa(newOrder=[InternetResponse(429, {"retry-after": header})])
    with pytest.raises(AcmeError) as failure:
        ca.run(lambda client: client.create_order(ACCOUNT, HOST, "old.id"))
    assert (failure.value.type, failure.value.retry_after_s) == ("rateLimited", delay_s)
    assert len(ca.list_times("newOrder")) == 1


def test_order_is_repeated_without_replaces_after_a_conflict() -> None:
    ca = ScriptedCa(newOrder=[make_problem(409, "alreadyReplaced"), make_json({}, 201, location=BASE + "order")])
    for replaces in ("old.id", "other.id", ""):
        assert ca.run(lambda client, replaces=replaces: client.create_order(ACCOUNT, HOST, replaces)) == BASE + "order"
    assert [each.get("replaces") for each in ca.list_payloads("newOrder")] == ["old.id", None, "other.id", None]


def test_registration_needs_a_nonce() -> None:
    ca = ScriptedCa(newAccount=[make_json({}, 201, location=ACCOUNT.url)])
    assert ca.run(lambda client: client.register(KEY)) == ACCOUNT.url
    del ca.headers["replay-nonce"]
    with pytest.raises(AcmeError, match="no nonce"):
        ca.run(lambda client: client.register(KEY))


def fetch_window(start: str, end: str, certificate_id: str = "some.id") -> RenewalWindow | None:
    ca = ScriptedCa(renewalInfo=[make_json({"suggestedWindow": {"start": start, "end": end}}, retry_after="21600")])
    return ca.run(lambda client: client.fetch_renewal_window(certificate_id))


def test_renewal_window() -> None:
    assert fetch_window("1970-01-01T00:00:01.500000000Z", "1970-01-01T01:00:09+01:00") == RenewalWindow(1.5, 9, 21600)
    assert fetch_window("", "", certificate_id="") is None
    for start in ("2026-01-02T00:00:00Z", "2025-01-01T00:00:00", "soon"):
        with pytest.raises(AcmeError, match="invalid renewal window"):
            fetch_window(start, "2026-01-01T00:00:00Z")


@pytest.mark.parametrize(("hangs", "text"), [(True, "did not respond within"), (False, "cannot reach the CA")])
def test_unreachable_ca(hangs: bool, text: str) -> None:
    async def fail(request: InternetRequest) -> InternetResponse:
        await trio.sleep(3600 if hangs else 0)
        raise InternetError("connection refused")

    ca = ScriptedCa()
    ca.internet.servers["ca.test"] = fail
    with pytest.raises(AcmeError, match=text):
        ca.run(lambda client: client.fetch_directory())


def test_untrusted_ca_gets_a_remedy() -> None:
    async def fail(request: InternetRequest) -> InternetResponse:
        raise InternetError("not trusted", InternetFailure.CERTIFICATE)

    ca = ScriptedCa()
    ca.internet.servers["ca.test"] = fail
    with pytest.raises(AcmeError, match=r"not trusted: .* ca-certificates.* --acme-root"):
        ca.run(lambda client: client.fetch_directory())
