"""Tests the interpretation of restic's error output."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.targets import RepositoryAccess, TargetConnection
from swarm.ports.backups.restic import ResticErrorKind
from swarm.ports.backups.restic_errors import ERROR_LENGTH_MAX, ErrorOutput

ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": "AKIAEXAMPLE",
    "AWS_SECRET_ACCESS_KEY": "wJalr/K7MDENG+bPx",
    "HTTPS_PROXY": "http://me:pr%40xy-pass@proxy:3128",
    "AWS_DEFAULT_REGION": "eu-west-1",
}
SECRETS = ("the password", "AKIAEXAMPLE", "wJalr/K7MDENG+bPx", "wJalr%2FK7MDENG%2BbPx", "pr@xy-pass", "pr%40xy-pass")
ACCESS = RepositoryAccess(TargetConnection("s3:https://s3.example.com/bucket", ENVIRONMENT), "cluster", "the password")
FAILED_UPLOAD = "Save(<data/1f0c6a9e22>) returned error, retrying after 1.5s: client.PutObject: {}"


def parse(*lines: str, interval_s: float = 0.0) -> ErrorOutput:
    output = ErrorOutput(ACCESS)
    for number, line in enumerate(lines):
        output.add_line(line, number * interval_s)
    return output


@settings(max_examples=50)
@given(
    st.sampled_from(["", "Fatal: ", "subprocess ssh: ", "ignoring error for ", FAILED_UPLOAD[:-2], '{"message_type":']),
    st.lists(st.sampled_from(SECRETS) | st.text(st.sampled_from('a \n\x1b{}"é')) | st.just("x" * 390)),
)
def test_error_is_one_short_line_without_secrets(prefix: str, parts: list[str]) -> None:
    text = str(parse(prefix + "".join(parts)).build_exit_error(1))
    assert text.isprintable() and 0 < len(text) <= ERROR_LENGTH_MAX
    assert not any(secret[:8] in text for secret in SECRETS)


def test_unknown_certificate_authority_names_the_option() -> None:
    assert "--cacert" in str(parse("Fatal: x509: certificate signed by unknown authority").build_exit_error(1))


def test_request_is_given_up_only_after_several_failures_over_a_minute() -> None:
    failure = FAILED_UPLOAD.format("timeout in eu-west-1")
    assert not parse(*[failure] * 6, interval_s=10).should_give_up
    assert not parse(*[failure] * 3, interval_s=600).should_give_up
    recovery = "Save(<data/1f0c6a9e22>) operation successful after 3 retries"
    assert not parse(*[failure] * 3, recovery, *[failure] * 3, interval_s=600).should_give_up
    output = parse(*[failure] * 7, interval_s=10)
    assert output.should_give_up and str(output.build_retry_error()) == "timeout in eu-west-1"


def test_refusal_is_not_retried() -> None:
    assert parse(FAILED_UPLOAD.format("Access Denied.")).should_give_up


def test_failed_listing_is_not_mistaken_for_empty_repository() -> None:
    assert parse("could not load snapshots: connection reset by peer").silent_failure


def test_failed_download_is_not_damage() -> None:
    retry = "Load(<data/1f0c6a9e22>, 10, 0) returned error, retrying after 1s: {}"
    for cause in ("connection refused", 'Get "https://s3.example.com/bucket": EOF'):
        output = parse(*[retry.format(cause)] * 5, "error for tree 1f0c6a9e:", "Fatal: repository contains errors")
        assert output.build_exit_error(1).kind is ResticErrorKind.OTHER
    assert not parse(retry.format("unexpected EOF")).should_give_up


def test_lock_that_is_not_deleted_is_noticed_without_stopping_the_command() -> None:
    failure = "Remove(<lock/1f0c6a9e22>) returned error, retrying after 1s: client.RemoveObject: The object is locked."
    assert not parse(*[failure] * 2).is_lock_stuck
    assert not parse(*[failure] * 3, "Remove(<lock/1f0c6a9e22>) operation successful after 3 retries").lock_problem
    output = parse(*[failure] * 10, interval_s=60)
    assert output.is_lock_stuck and not output.should_give_up
    assert str(output.build_lock_error()).startswith("locks cannot be deleted (The object is locked)")


def test_file_name_does_not_decide_kind_of_error() -> None:
    line = '{"message_type":"error","error":{"Op":"open","Err":13},"item":"db/repository is already locked"}'
    error = parse(line).build_exit_error(3)
    assert error.kind is ResticErrorKind.INCOMPLETE and str(error).endswith("locked: Permission denied")
