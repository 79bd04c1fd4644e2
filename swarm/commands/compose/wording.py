"""Words the errors and warnings about a Compose file. Pure.

The validation rules are shared with `swarm svc create`, so they name its flags. `replace_flags_with_keys` translates them for
the author of a Compose file, which spares every rule from knowing how its spec was written.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from swarm.classes import frozen
from swarm.model.plain_fields import PLAIN_FIELDS

KEYS_BY_FLAG = {
    **{field.flag.name: field.compose.name for field in PLAIN_FIELDS if field.flag and field.compose},
    "--after": "depends_on",
    "--at-most-one": "x-at-most-one",
    "--autoscale": "x-autoscale.replicas",
    "--autoscale-on": "x-autoscale.metrics",
    "--cap-add": "cap_add",
    "--config": "configs",
    "--device": "devices",
    "--endpoint-mode": "deploy.endpoint_mode",
    "--generic-resource": "deploy.resources.reservations.generic_resources",
    "--gpus": "gpus",
    "--health-cmd": "healthcheck.test",
    "--image": "image",
    "--limit-memory": "deploy.resources.limits.memory",
    "--log-driver": "logging",
    "--members": "x-members",
    "--mode": "deploy.mode",
    "--mount": "volumes",
    "--network": "network_mode",
    "--network-add": "networks",
    "--pid": "pid",
    "--publish": "ports",
    "--route": "x-routes",
    "--secret": "secrets",
    "--security-opt": "security_opt",
    "--sysctl": "sysctls",
    "--ulimit": "ulimits",
    "--update-order": "deploy.update_config.order",
}
"""The key of a service that does what each flag does."""
VOLUME_KEYS_BY_FLAG = {
    "--driver": "driver",
    "--group": "x-cluster-spec.group",
    "--handle": "x-cluster-spec.handle",
    "--on-loss": "x-copies.on_loss",
    "--opt": "driver_opts",
}
"""The key of a top-level volume that does what each flag does."""
_PHRASES = {
    "use `--autoscale off`": "remove x-autoscale",
    "`--publish TARGET`": "`ports: [TARGET]`",
    "`--after NAME`": "`depends_on: [NAME]`",
    "--mount (credentials)": "driver_opts.credentials",
    "--name": "name",
    "--subnet": "ipam.config.subnet",
    "--ipv6": "`enable_ipv6: true`",
}
"""The translations of the uses of a flag that do not have the form `KEY: VALUE`."""
_FLAG_PATTERN = re.compile(
    # Command lines and the user's input stay as they are.
    r"(?<![^\s(])`(?:[^`]*[ (])?(?:swarm|docker) [^`]*`|(?<!\w)'[^']*'|\"[^\"]*\""
    rf"|(?P<phrase>{'|'.join(map(re.escape, _PHRASES))})"
    r"|(?<![\w-])(?P<flag>--[a-z][a-z-]*)(?: \((?P<key>[a-z_-]+)\)|(?P<value> (?=[^ `]+`|[a-z]+-(?:first|job)\b|dnsrr\b)))?"
)
NAMES_LISTED_MAX = 3
"""The number of names up to which each one gets a warning of its own."""


def replace_flags_with_keys(text: str) -> str:
    """Return a message with the flags of `swarm svc create` and `swarm volume create` replaced by Compose keys.

    Commands in backticks, quoted input and the flags of `swarm stack deploy` are kept.
    """

    def replace(match: re.Match[str]) -> str:
        if match["phrase"]:
            return _PHRASES[match["phrase"]]
        key = VOLUME_KEYS_BY_FLAG.get(match["flag"]) or KEYS_BY_FLAG.get(match["flag"])
        return match[0] if key is None else match["key"] or (f"{key}: " if match["value"] else key)

    return _FLAG_PATTERN.sub(replace, text)


@frozen
class CountedWarning:
    """A warning that may apply to many names, such as those of variables."""

    one: str
    """The text for a single name, with the placeholder `{name}`."""
    many: str
    """The text for many names, with the placeholders `{count}` and `{names}`."""
    shown_max: int = NAMES_LISTED_MAX
    """The number of names that `many` shows."""

    def describe(self, names: Sequence[str]) -> list[str]:
        """Return a warning for each name if there are few, and otherwise a single one that counts them."""
        if len(names) <= NAMES_LISTED_MAX:
            return [self.one.format(name=name) for name in names]
        return [self.many.format(count=len(names), names=list_briefly(names, self.shown_max))]


def list_briefly(items: Sequence[str], shown_max: int) -> str:
    """Join the first `shown_max` items, and count the others."""
    rest = len(items) - shown_max
    return ", ".join(items[:shown_max]) + (f" and {rest} more" if rest > 0 else "")


UNSET_VARIABLES = CountedWarning(
    "variable {name} is not set; defaulting to an empty string (for a literal dollar sign, write $$)",
    "{count} variables are not set; defaulting to an empty string (for a literal dollar sign, write $$): {names}",
    shown_max=30,  # Any of them may be a forgotten password.
)
VARIABLES_WITHOUT_VALUE = CountedWarning(
    "{name} has no value here or in your environment: the variable is unset in the containers, even if the image sets it",
    "{count} variables have no value here or in your environment, so they are unset in the containers, even if the "
    "image sets them: {names}; `swarm stack config` shows all",
)
UNSET_VARIABLES_IN_ENV_FILE = CountedWarning(
    "variable {name} is not set", "{count} variables are not set: {names}", shown_max=10
)
LEFT_OUT_SERVICES = CountedWarning(
    "service {name} is left out: COMPOSE_PROFILES names none of its profiles",
    "{count} services are left out, because COMPOSE_PROFILES names none of their profiles: {names}",
    shown_max=10,
)
