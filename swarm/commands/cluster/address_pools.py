"""Parses the flags with which `swarm up` and `swarm cluster update` set the address pools."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.model.specs import ClusterSettings

DEFAULT_POOLS = "default"
"""The value of `--default-addr-pool` that selects the built-in pools."""


def apply_pool_flags(
    settings: ClusterSettings, pools: Sequence[str] | None, mask_length: int | None
) -> ClusterSettings:
    """Return `settings` with the flags applied. None keeps a setting. Raises `ValueError` if the flags conflict."""
    if pools:
        chosen = tuple(dict.fromkeys(pool.strip() for value in pools for pool in value.split(",")))
        is_default = chosen == (DEFAULT_POOLS,)
        settings = (
            evolve(settings, address_pools=(), subnet_prefix=0)
            if is_default
            else evolve(settings, address_pools=chosen)
        )
    if mask_length is None:
        return settings
    if not settings.address_pools:
        raise ValueError(
            "--default-addr-pool-mask-length needs --default-addr-pool: the built-in pools have fixed sizes"
        )
    return evolve(settings, subnet_prefix=mask_length)
