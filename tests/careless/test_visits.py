"""Tests that the oracle of the bad releases reports what it must."""

from random import Random

from tests.careless.visits import Visits


def send_post(runs: int) -> Visits:
    visits = Visits(lambda text: None)
    request = visits.draw_request(Random(1), "POST")
    for _ in range(runs):
        visits.record_post(request.id)
    visits.record_response(request, version=7)
    return visits


def test_post_that_ran_once_is_fine():
    visits = send_post(runs=1)
    assert (visits.violations, visits.list_versions(0), visits.list_versions(1)) == ([], [7], [])


def test_repeated_post_is_a_violation_although_it_got_a_response():
    visits = send_post(runs=3)
    assert (visits.repeated, len(visits.violations)) == (1, 1)


def test_post_that_the_application_did_not_report_is_a_violation():
    assert send_post(runs=0).violations


def test_lost_request_is_a_violation():
    visits = Visits(lambda text: None)
    visits.record_loss(visits.draw_request(Random(1), "GET"), "status 503")
    assert (visits.lost, len(visits.violations)) == (1, 1)
