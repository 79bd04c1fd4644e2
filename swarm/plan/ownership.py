"""Decides which stacks and objects a deployer owns. Pure.

A grant of `shop` covers the name `shop` and every name that begins with `shop_`, except the names that a foreign stack
claims. The rules are:

1. A stack is foreign to a deployer unless it was granted by its exact name or the deployer created it. A stack that was
   adopted from labels is foreign to nobody, so that an upgrade takes no rights away.
2. A service, network, secret or config is claimed by the stack that it refers to with its stack label.
3. Any other name, such as that of a volume or of an object that does not exist yet, is claimed by the stack with the
   longest name that is a prefix of it.

A claim only ever restricts a grant. A label therefore never gives access to a name that the grant does not cover.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from attrs import asdict, field

from swarm.classes import frozen
from swarm.model.labels import STACK_LABEL
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, User, UserRole, is_in_stack
from swarm.plan.networks.stacks import find_stack

_SLOT_PLACEHOLDER_PATTERN = re.compile(r"\{\{\s*\.Task\.Slot\s*\}\}")


@frozen
class ResolvedUser(User):
    """A user together with the store that decides which names foreign stacks claim. It is never stored or sent."""

    view: StoreView = field(kw_only=True, eq=False, repr=False)

    def find_foreign_claimant(self, name: str, *, is_stack: bool = False) -> str:
        """Return the foreign stack that claims the name of an object or stack, or an empty string if there is none."""
        if not is_stack:
            claimants = _list_claimants(self.view, self.stacks, name)
        elif self.view.stacks.list_ignoring_case(name):
            claimants = iter([name])
        else:
            claimants = _find_prefix_claimant(self.view, self.stacks, name)
        author = f"{USER_PREFIX}{self.name}"
        return next((stack for stack in claimants if self.view.stacks.is_foreign(stack, self.stacks, author)), "")


def resolve_user(view: StoreView, user: User) -> User:
    """Return the user as every permission check needs it: with the claims of the stacks in `view` applied."""
    if user.access is not UserRole.DEPLOYER:
        return user
    return ResolvedUser(**{**asdict(user, recurse=False), "view": view})


def is_stack_covered(view: StoreView, owned_stacks: Collection[str], stack: str) -> bool:
    """Return True if a deployer owns `stack`, given the result of `list_owned_stacks` or a revision's confinement."""
    return any(is_in_stack(stack, owned) for owned in owned_stacks) and not view.stacks.is_foreign(stack, owned_stacks)


def list_owned_stacks(view: StoreView, user: User) -> list[str]:
    """Return the lowercase names of the stacks that the user was granted, followed by those that the user created."""
    author = f"{USER_PREFIX}{user.name}"
    created = [
        stack.name
        for stack in view.stacks.all()
        if stack.created_by == author
        and any(is_in_stack(stack.name, grant) for grant in user.stacks)
        and not view.stacks.is_foreign(stack.name, user.stacks, author)
    ]
    return [*dict.fromkeys(map(str.casefold, (*user.stacks, *created)))]


def _list_claimants(view: StoreView, grants: Collection[str], name: str) -> Iterator[str]:
    """Yield each stack that claims the name. Objects of different kinds can share a name, so there may be several."""
    if "{{" in name:
        yield from _list_template_claimants(view, name)
        name = name.partition("{{")[0]
    references = [*_list_stack_references(view, name)]
    yield from filter(None, references)
    if not references or not all(references):
        yield from _find_prefix_claimant(view, grants, name)


def _list_stack_references(view: StoreView, name: str) -> Iterator[str]:
    """Yield the stack that each object with this name refers to, or an empty string if the object refers to none."""
    if (service := view.get_service_by_name(name)) is not None:
        yield find_stack(service.spec)
    for found in (view.networks.get_by_name(name), *(view.files.get_latest(kind, name) for kind in FileKind)):
        if found is not None:
            yield found.labels.get(STACK_LABEL, "")
    if view.volumes.get_by_name(name) or view.volumes.of_drivers.get_by_name(name) or view.volumes.get_consumers(name):
        yield ""
    elif view.backups.list_volume_repositories(name):
        yield ""  # a removed volume can still be restored


def _find_prefix_claimant(view: StoreView, grants: Collection[str], name: str) -> Iterator[str]:
    """Yield the stack with the longest name that is a prefix of `name`, unless a grant is at least as specific."""
    granted = {grant.casefold() for grant in grants}
    prefix = name.casefold()
    while prefix not in granted and "_" in prefix:
        prefix = prefix.rpartition("_")[0]
        if view.stacks.list_ignoring_case(prefix):
            yield prefix
            return


def _list_template_claimants(view: StoreView, template: str) -> Iterator[str]:
    """Yield the stacks whose names the placeholders in a volume name could complete, as in `shop_{{"prod"}}_data`."""
    start = template.index("{{")
    literal = template[:start].rstrip().casefold()  # `{{-` removes the white space before it
    is_slot = _SLOT_PLACEHOLDER_PATTERN.match(template, start) is not None
    for stack in view.stacks.all():
        prefix = f"{stack.name.casefold()}_"
        if prefix != literal and prefix.startswith(literal) and (not is_slot or prefix[len(literal)].isdigit()):
            yield stack.name
