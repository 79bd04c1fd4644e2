"""Tests that each fact is recognized in an older node's text, and from its field when the text is reworded."""

import pytest
from attrs import evolve

from swarm.actors.dispatcher.batch import make_not_member_error
from swarm.actors.raft.waiting import make_no_leader_error
from swarm.ca.identity import Peer, PeerRole
from swarm.model import released_facts as facts
from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.codec.plain import dumps, loads
from swarm.model.cron.runs import JobRun
from swarm.model.error_causes import ErrorCause, describe_interruption, find_cause
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.node_offers import Limitation, add_plugin_status, fill_missing_plugin_statuses
from swarm.model.objects import Revision, RollbackDetails
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import NodeDescription
from swarm.transfer.volumes.passes import is_unknown_token, reject_token
from swarm.wire.authorize import NODE_REMOVED_MESSAGE
from swarm.wire.errors import make_outcome_unknown_error
from swarm.wire.mux.frames import decode_caller, encode_caller
from tests.wire.linked import get_heartbeat_error, pair


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (make_not_member_error("w1"), ErrorCause.NOT_A_MEMBER),
        (make_no_leader_error(), ErrorCause.NO_QUORUM),
        (make_outcome_unknown_error("lost"), ErrorCause.OUTCOME_UNKNOWN),
    ],
)
def test_error_has_its_cause_in_both_text_and_details(error, cause):
    assert find_cause(SwarmError(error.code, error.text)) is cause
    assert find_cause(SwarmError(error.code, "reworded", error.details)) is cause
    assert find_cause(SwarmError(error.code, error.text, {"cause": "from-a-newer-version"})) is None


def test_interruption_omits_the_warning_about_retries():
    error = make_outcome_unknown_error("lost")
    assert describe_interruption(SwarmError(ErrorCode.UNAVAILABLE, error.text)) == "lost"
    assert describe_interruption(SwarmError(ErrorCode.UNAVAILABLE, "reworded", error.details)) == "lost"


@pytest.mark.parametrize(
    ("reason", "cause", "expected"),
    [
        (NODE_REMOVED_MESSAGE, "", ErrorCause.NODE_REMOVED),
        ("bye", "node-removed", ErrorCause.NODE_REMOVED),
        ("bye", "", None),
    ],
)
async def test_closed_link_tells_a_node_that_it_was_removed(autojump_clock, reason, cause, expected):
    async with pair() as (manager, _, link):
        manager.links.close_where(lambda _: True, reason, cause)
        await link.wait_closed()
        assert find_cause(await get_heartbeat_error(link, "s")) is expected


async def test_manager_that_closes_a_removed_nodes_link_is_not_removed_itself(autojump_clock):
    async with pair() as (manager, _, _):
        [accepted] = manager.links.all
        accepted.close(NODE_REMOVED_MESSAGE, ErrorCause.NODE_REMOVED.value)
        await accepted.wait_closed()
        assert find_cause(accepted.make_closed_error()) is ErrorCause.CLOSED_LOCALLY


async def test_closed_link_warns_about_an_unknown_outcome(autojump_clock):
    async with pair() as (manager, _, link):
        manager.links.close_where(lambda _: True, "silent", ErrorCause.OUTCOME_UNKNOWN.value)
        await link.wait_closed()
        assert "silent; the request may have taken effect" in (await get_heartbeat_error(link, "s")).text


@pytest.mark.parametrize("address", ["the local socket", "Docker's API on the local socket"])
def test_forwarded_call_keeps_the_login_name(address):
    caller = encode_caller(Peer(PeerRole.LOCAL, "m1", login_name="anna"), address)
    assert caller[3] == f"{address} of anna"
    for sent in (caller[:4], (*caller[:3], "reworded", *caller[4:])):
        peer, source = decode_caller(sent)
        assert (peer.login_name, source) == ("anna", address)


@pytest.mark.parametrize(
    ("reason", "expected"), [(Limitation("reworded"), True), ("the node does not run as root", True), ("broken", False)]
)
def test_limitation_survives_encoding_and_a_silent_runtime(reason, expected):
    sent = dumps(add_plugin_status(NodeDescription(), MESH_PLUGIN, reason), NodeDescription)
    description = fill_missing_plugin_statuses(NodeDescription(), loads(sent, NodeDescription))
    assert facts.is_limitation(description, description.lacks[0][1]) is expected


def test_runtime_note_is_recognized():
    assert facts.find_note_runtime("no docker tasks can be placed here now: refused", ()) == "docker"
    assert facts.find_note_runtime("reworded", [("docker", "reworded")]) == "docker"
    assert not facts.find_note_runtime("the disk is full", [("docker", "reworded")])


@pytest.mark.parametrize(
    ("read", "value", "field", "released"),
    [
        (facts.has_timed_out, JobRun(1), "is_timed_out", {"note": "exceeded the time limit of 1m"}),
        (facts.was_canceled, JobRun(0), "is_canceled", {"note": "the schedule was paused or removed"}),
        (
            facts.is_time_limit_reason,
            TaskReason(ReasonCode.JOB, ""),
            "is_timed_out",
            {"text": "exceeded the time limit of 1m"},
        ),
    ],
)
def test_end_of_a_run_is_recognized(read, value, field, released):
    assert [read(value), read(evolve(value, **{field: True})), read(evolve(value, **released))] == [False, True, True]


def test_unknown_transfer_token_is_recognized():
    assert is_unknown_token(403, "volume db does not move from here")
    assert is_unknown_token(403, "no copy of these volumes is made now")
    assert is_unknown_token(reject_token(None, "reworded").status, "reworded")
    assert not is_unknown_token(reject_token("the disk is full", "reworded").status, "the disk is full")


def test_dependency_failure_of_a_rollback_is_recognized():
    released = Revision("s", 3, None, note="automatic rollback to revision 1: a dependency cannot be met: db failed")
    reworded = evolve(released, note="reworded", rollback=RollbackDetails("db failed"))
    assert facts.get_dependency_failure(released) == facts.get_dependency_failure(reworded) == "db failed"
