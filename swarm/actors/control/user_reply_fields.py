"""Implements the filter for each `Visibility` that hides part of a reply field. Pure.

A filter returns the visible part, or the very same object if nothing has to be hidden. `user_replies.py` applies them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple, TypeAlias, TypeVar

from attrs import evolve

from swarm.model import specs
from swarm.model.hidden import HIDDEN_PLACEHOLDER, HIDDEN_REGISTRY_AUTH, redact_mount_passwords
from swarm.model.objects import (
    ClusterFile,
)
from swarm.model.stacks import ReleaseStep
from swarm.model.states import FileKind
from swarm.model.users import User, owns_name
from swarm.model.visibility import Visibility
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION
from swarm.plan.backups.events import may_see_backup_event
from swarm.plan.cluster_events import ClusterEvent, EventSubject
from swarm.wire.messages.secrets import FileView

T = TypeVar("T")


class ReplyRecipient(NamedTuple):
    """The user who receives a reply, and the context of the value that is being filtered."""

    person: User
    known_names: frozenset[str] = frozenset()
    """Secret names from the user's own request, in lower case. Repeating them in an error discloses nothing."""
    is_owner: bool = False
    """Whether the enclosing service or volume belongs to the user's stacks."""


FieldFilter: TypeAlias = Callable[[ReplyRecipient, Any], Any]

PUBLIC_EVENT_SUBJECTS = frozenset(
    {
        EventSubject.ALERT,
        EventSubject.CERTIFICATE,
        EventSubject.CLUSTER,
        EventSubject.NODE,
        EventSubject.SERVICE,
        EventSubject.TASK,
        EventSubject.NETWORK,
        EventSubject.CONFIG,
        EventSubject.JOB,
        EventSubject.RELEASE,
        EventSubject.VOLUME,
    }
)
"""The event subjects that every user can see. Events about secrets and backups are visible to the users of the owning
stack. All remaining events are visible only to admins.
"""

_WORD_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?")
_SECRET_MENTION_PATTERN = re.compile(
    rf"""(?> \b(?:swarm|docker)[ ]secret[ ](?:create|update|rm|inspect|ls) (?!\.*[\w-]) (?:[ ]NAME(?=[ ]) | [ ]['"]?)?
           | `--secret[ ][\w.-]+=NAME(?=`)
           | \bsecret (?: -add | -rm | [ ]name(?=[ ]['"]) )? [ ] ['"]?
           | /secrets/ )
         (?= ( {_WORD_PATTERN.pattern} | ) )  # empty if no name follows, or only the placeholder NAME""",
    re.VERBOSE,
)
"""Matches the label before a secret's name: `secret NAME`, `secret 'NAME'`, a flag or command in a hint, or a path.

Any word can be a name, so a daemon's message must put nothing else after "secret". A test checks that.
"""
_AMBIGUOUS_LABEL_PATTERN = re.compile(rf"(?<=secret )(?:create|update|rm|inspect|name) ['\"]?({_WORD_PATTERN.pattern})")
"""Matches two words of which either may be the name, as in a plugin's `invalid secret name db_key`."""
_WITHHELD_DETAILS = "(details are hidden, because they name another stack's secret)"
_CREDENTIAL_KEY_REGEX = r"(?:pass(?:word|wd|phrase)?2?|secret|token|key)"
_CREDENTIAL_OPTION_PATTERN = re.compile(rf"(?<![a-z])({_CREDENTIAL_KEY_REGEX}=)(?:[^,]|,,)+", re.IGNORECASE)
"""A pattern that matches a credential in mount options. The match includes doubled commas, which the kernel treats as
part of a password.
"""
_CREDENTIAL_NAME_PATTERN = re.compile(rf"{_CREDENTIAL_KEY_REGEX}\Z", re.IGNORECASE)
_URL_USERINFO_PATTERN = re.compile(r"(?<=://)[^/@\s]+(?=@)")


def filter_text(recipient: ReplyRecipient, text: str) -> str:
    """Redact mount passwords and the names of other stacks' secrets from a note, warning or error message.

    Secret names are recognized by their label rather than looked up, because history entries can mention secrets that no
    longer exist.
    """
    return redact_mount_passwords(_redact_secret_names(recipient, text) if "secret" in text else text)


def _find_secret_mentions(text: str) -> Iterator[re.Match[str]]:
    """Yield a match for each labeled name, which is its first group."""
    name_start = name_end = 0
    for match in _SECRET_MENTION_PATTERN.finditer(text):
        if name_start < match.start() < name_end:
            continue  # the end of a name such as `jwt-secret` is not a label
        name_start, name_end = match.span(1)
        yield match
        if next_word := _AMBIGUOUS_LABEL_PATTERN.match(text, name_start):
            yield next_word


def _redact_secret_names(recipient: ReplyRecipient, text: str) -> str:
    labeled = {
        match.start(1): name
        for match in _find_secret_mentions(text)
        if (name := match[1].casefold()) and name not in recipient.known_names and not owns_name(recipient.person, name)
    }
    if not labeled:
        return text
    names = {*labeled.values()}
    unlabeled = {word.start() for word in _WORD_PATTERN.finditer(text) if word[0].casefold() in names} - labeled.keys()
    if not unlabeled:
        return _WORD_PATTERN.sub(lambda word: HIDDEN_PLACEHOLDER if word.start() in labeled else word[0], text)
    # An engine or a driver may have repeated the name, or the name is also an ordinary word. Showing it would reveal it in
    # the first case, and masking it in the second ("the *** file is missing"), so its context is withheld too.
    first = min(labeled)
    return f"{text[:first]}{HIDDEN_PLACEHOLDER} {_WITHHELD_DETAILS}" if first < min(unlabeled) else _WITHHELD_DETAILS


def _filter_url(recipient: ReplyRecipient, url: str) -> str:
    return _keep_original_if_unchanged(url, _URL_USERINFO_PATTERN.sub(HIDDEN_PLACEHOLDER, url))


def _filter_events(recipient: ReplyRecipient, events: tuple[ClusterEvent, ...]) -> tuple[ClusterEvent, ...]:
    """Drop the events that the user may not see. `user_replies.py` then filters the fields of the remaining events."""
    visible = [event for event in events if is_visible_event(recipient.person, event)]
    return events if len(visible) == len(events) else tuple(visible)


def is_visible_event(user: User, event: ClusterEvent) -> bool:
    """Return True if the user may see this event."""
    if event.subject == EventSubject.BACKUP:
        return may_see_backup_event(user, event.attributes)
    return event.subject in PUBLIC_EVENT_SUBJECTS or (
        event.subject == EventSubject.SECRET and owns_name(user, event.name)
    )


def is_visible_file(user: User, file: specs.FileReference | FileView | ClusterFile) -> bool:
    """Return True if the user may see the name of this secret or config."""
    return file.kind is FileKind.CONFIG or owns_name(user, file.name)


def _filter_file_references(
    recipient: ReplyRecipient, references: tuple[specs.FileReference, ...]
) -> tuple[specs.FileReference, ...]:
    return _keep_original_if_unchanged(
        references, tuple([use for use in references if is_visible_file(recipient.person, use)])
    )


def _filter_steps(recipient: ReplyRecipient, steps: tuple[ReleaseStep, ...]) -> tuple[ReleaseStep, ...]:
    """Hide the names of other stacks' secrets in the steps of a release."""
    visible = [
        evolve(step, name=HIDDEN_PLACEHOLDER)
        if step.kind == FileKind.SECRET and not owns_name(recipient.person, step.name)
        else step
        for step in steps
    ]
    return _keep_original_if_unchanged(steps, tuple(visible))


def _filter_secret_name(recipient: ReplyRecipient, name: str) -> str:
    return name if not name or owns_name(recipient.person, name) else HIDDEN_PLACEHOLDER


def _filter_options(recipient: ReplyRecipient, options: dict[str, str]) -> dict[str, str]:
    """Hide the credentials in the driver options of another stack's service or volume."""
    if recipient.is_owner or not options:
        return options
    visible = {
        key: HIDDEN_PLACEHOLDER if _CREDENTIAL_NAME_PATTERN.search(key) else _hide_credentials(value)
        for key, value in options.items()
    }
    return _keep_original_if_unchanged(options, visible)


def _filter_volume_options(recipient: ReplyRecipient, options: dict[str, str]) -> dict[str, str]:
    """Hide credentials as `_filter_options` does. Also hide the name of the secret that holds a network share's
    credentials, if another stack owns that secret.
    """
    options = _filter_options(recipient, options)
    if CREDENTIALS_OPTION in options and not owns_name(recipient.person, options[CREDENTIALS_OPTION]):
        return {**options, CREDENTIALS_OPTION: HIDDEN_PLACEHOLDER}
    return options


def _filter_mount_options(recipient: ReplyRecipient, options: tuple[str, ...]) -> tuple[str, ...]:
    return (
        options if recipient.is_owner else _keep_original_if_unchanged(options, tuple(map(_hide_credentials, options)))
    )


def _hide_credentials(value: str) -> str:
    return _URL_USERINFO_PATTERN.sub(
        HIDDEN_PLACEHOLDER, _CREDENTIAL_OPTION_PATTERN.sub(rf"\1{HIDDEN_PLACEHOLDER}", value)
    )


def _keep_original_if_unchanged(original: T, filtered: T) -> T:
    """Return `original` if filtering changed nothing, so that the enclosing objects need not be rebuilt."""
    return original if filtered == original else filtered


def _filter_each(
    filter_one: FieldFilter, recipient: ReplyRecipient, value: str | tuple[str, ...] | dict[str, str]
) -> Any:
    """Filter a string, each item of a tuple, or each value of a mapping."""
    if isinstance(value, str):
        return filter_one(recipient, value)
    if isinstance(value, dict):
        return _keep_original_if_unchanged(value, {key: filter_one(recipient, item) for key, item in value.items()})
    return _keep_original_if_unchanged(value, tuple([filter_one(recipient, item) for item in value]))


FIELD_FILTERS: Mapping[Visibility, FieldFilter] = {
    Visibility.REDACTED: partial(_filter_each, filter_text),
    Visibility.MASKED: partial(_filter_each, lambda recipient, text: HIDDEN_PLACEHOLDER),
    Visibility.URL: partial(_filter_each, _filter_url),
    Visibility.SECRET_NAME: partial(_filter_each, _filter_secret_name),
    Visibility.REGISTRY_AUTH: lambda recipient, login: HIDDEN_REGISTRY_AUTH,
    Visibility.OPTIONS: _filter_options,
    Visibility.VOLUME_OPTIONS: _filter_volume_options,
    Visibility.MOUNT_OPTIONS: _filter_mount_options,
    Visibility.FILE_REFERENCES: _filter_file_references,
    Visibility.STEPS: _filter_steps,
    Visibility.EVENTS: _filter_events,
}
"""The filters by mark. They are not called for an empty field."""
