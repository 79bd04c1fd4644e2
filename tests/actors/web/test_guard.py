"""Tests which requests a node's HTTP port accepts."""

from __future__ import annotations

import pytest

from swarm.actors.web.guard import check_request_origin
from swarm.http.values import BufferedBody, HttpRequest

NAMES = frozenset({"m1", "m1.example.com"})


def get_rejection_status(host: str, method: str = "GET", **headers: str) -> int:
    """Return the HTTP status with which a request is rejected, or 0 if it is accepted."""
    fields = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    request = HttpRequest(method, "/metrics", "/metrics", {}, (("Host", host), *fields), BufferedBody())
    refusal = check_request_origin(request, NAMES)
    return 0 if refusal is None else refusal.status


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1:4280", "10.0.0.5", "[::1]:4280", "localhost:4280", "M1:4280", "m1.example.com.", "a.localhost", ""],
)
def test_own_addresses_and_names_are_accepted_as_host(host: str) -> None:
    assert get_rejection_status(host) == 0


@pytest.mark.parametrize(
    "host", ["evil.example:4280", "m1.evil.example", "localhost.evil.example", "[x]:1", "127.0.0.1.nip.io"]
)
def test_foreign_host_name_is_rejected(host: str) -> None:
    assert get_rejection_status(host) == 421


def test_cross_origin_request_is_rejected() -> None:
    here = "127.0.0.1:4280"
    assert get_rejection_status(here, Origin="http://127.0.0.1:4280") == 0
    assert get_rejection_status(here, Origin="https://127.0.0.1:4280") == 0  # behind a proxy that terminates TLS
    assert get_rejection_status(here, Origin="http://127.0.0.1:8080") == 403
    assert get_rejection_status(here, Origin="null") == 403
    assert get_rejection_status(here, Sec_Fetch_Site="same-origin") == 0
    assert get_rejection_status(here, Sec_Fetch_Site="cross-site") == 403
    assert (
        get_rejection_status(here, Sec_Fetch_Site="same-site", Sec_Fetch_Mode="no-cors", Sec_Fetch_Dest="script") == 403
    )


def test_cross_site_link_is_allowed_but_frame_and_form_are_rejected() -> None:
    visit = {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "navigate"}
    assert get_rejection_status("localhost", **visit, Sec_Fetch_Dest="document") == 0
    assert get_rejection_status("localhost", **visit, Sec_Fetch_Dest="iframe") == 403
    assert get_rejection_status("localhost", "POST", **visit, Sec_Fetch_Dest="document") == 403
