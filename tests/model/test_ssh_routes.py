import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ssh import Destination
from swarm.model.ssh_routes import SshRecord, SshRoute, add_nodes, follow_managers, parse_route, record_success

A, B, C = map(Destination, "abc")
NODES = st.builds(
    lambda ids, count: dict(zip(ids[:count], (A, B, C), strict=False)), st.permutations("1234"), st.integers(0, 3)
)


def list_hosts(record):
    return "".join(route.destination.host for route in record.routes)


@pytest.mark.parametrize(
    "text", ["ssh://a", "ssh://ann@a:2222", "ssh://[fd00::1]:22/[::1]:4300", "ssh://a/10.0.0.1:4242"]
)
def test_ssh_address_survives_formatting(text):
    assert str(parse_route(text)) == text


@pytest.mark.parametrize("text", ["ssh://", "ssh://-oX=y", "ssh://a/4242", "ssh://a/b;c:1", "ssh://a/b\nc:1"])
def test_invalid_ssh_address_is_refused(text):
    with pytest.raises(ValueError):
        parse_route(text)


@given(NODES, NODES)
def test_adding_nodes_is_idempotent_and_gives_each_server_one_address(first, second):
    record = add_nodes(add_nodes(SshRecord((SshRoute(A),)), first), second)
    assert add_nodes(record, second) == record
    assert second.items() <= record.nodes.items()
    assert all(list_hosts(record).count(server.host) == 1 for server in record.nodes.values())


@given(NODES)
def test_direct_login_stays_direct(nodes):
    assert add_nodes(SshRecord(), nodes) == SshRecord(nodes=nodes)


def test_reinstalled_server_replaces_its_old_node_and_a_moved_node_its_old_address():
    record = add_nodes(SshRecord((SshRoute(A),)), {"1": A, "2": B})
    assert add_nodes(record, {"3": B}).nodes == {"1": A, "3": B}
    assert list_hosts(add_nodes(record, {"2": C})) == "ac"


def test_managers_come_first_and_among_them_the_last_that_worked():
    record = add_nodes(SshRecord((SshRoute(A),)), {"1": A, "2": B, "3": C})
    record = follow_managers(record_success(record, C, has_asked=False), {"1": "a:1", "3": "c:1"})
    assert (list_hosts(record), record.managers) == ("cab", ("a:1", "c:1"))
    assert list_hosts(follow_managers(record, {"2": "b:1"})) == "bca"
