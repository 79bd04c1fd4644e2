"""Tests that an error's cause does not depend on its wording, unless an older node sent it."""

from __future__ import annotations

import pytest

from swarm.model.error_causes import CAUSE_DETAIL, ErrorCause, has_cause
from swarm.model.errors import SwarmError
from swarm.model.store.store import Store
from swarm.plan.requests.lookup import find_service


def test_cause_is_read_from_the_details_before_the_text() -> None:
    with pytest.raises(SwarmError) as caught:
        find_service(Store(), "web")
    error, cause = caught.value, ErrorCause.NO_SUCH_SERVICE
    assert has_cause(SwarmError(error.code, "reworded", error.details), cause)
    assert has_cause(SwarmError(error.code, error.text), cause)
    assert not has_cause(SwarmError(error.code, error.text, {CAUSE_DETAIL: "another"}), cause)
