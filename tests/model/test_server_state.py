"""Tests when a verification waits for its task's database server."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.server_state import OpenedDatabase, ServerObservation, ServerState, assess_server

UNOPENED, RECOVERING, SETTLED = ServerState
POSTGRESQL, MYSQL, MONGODB = DirectoryContent.POSTGRESQL, DirectoryContent.MYSQL, DirectoryContent.MONGODB


@pytest.mark.parametrize(
    ("database", "is_listening", "state"),
    [
        (OpenedDatabase(POSTGRESQL, True, "starting"), True, RECOVERING),
        (OpenedDatabase(POSTGRESQL, True, "stopping"), True, RECOVERING),
        (OpenedDatabase(POSTGRESQL, True, "ready"), True, SETTLED),
        (OpenedDatabase(POSTGRESQL, True, "standby"), True, RECOVERING),
        (OpenedDatabase(POSTGRESQL, True, "standby", is_standby=True), True, SETTLED),
        (OpenedDatabase(POSTGRESQL, True), False, RECOVERING),
        (OpenedDatabase(MYSQL), True, RECOVERING),
        (OpenedDatabase(MYSQL, True), False, RECOVERING),
        (OpenedDatabase(MYSQL, True), True, SETTLED),
    ],
)
@pytest.mark.parametrize("is_healthy", [False, True])
def test_stamped_database_is_awaited_whatever_the_program_and_its_health_check(
    database, is_listening, state, is_healthy
):
    seen = ServerObservation(frozenset({database.content}), (database,), is_listening)
    assert assess_server(seen, None, is_healthy=is_healthy) is state


@pytest.mark.parametrize(
    ("content", "expected", "is_opened", "is_listening", "state"),
    [
        (MYSQL, None, False, False, UNOPENED),
        (MYSQL, None, False, True, SETTLED),
        (MYSQL, MYSQL, False, True, UNOPENED),
        (MONGODB, MONGODB, False, False, UNOPENED),
        (MONGODB, MONGODB, True, False, RECOVERING),
        (MONGODB, MONGODB, True, True, SETTLED),
        (MONGODB, None, True, False, SETTLED),
    ],
)
def test_task_is_awaited_only_if_it_may_still_become_the_server(content, expected, is_opened, is_listening, state):
    seen = ServerObservation(frozenset({content}), (OpenedDatabase(content),) * is_opened, is_listening)
    assert assess_server(seen, expected, is_healthy=False) is state


@given(st.none() | st.sampled_from(DirectoryContent), st.booleans(), st.booleans())
def test_task_without_a_database_is_never_awaited(expected, is_listening, is_healthy):
    assert assess_server(ServerObservation(is_listening=is_listening), expected, is_healthy=is_healthy) is SETTLED
