"""Splits stack declarations into fragments that fit in a message or a log entry, and joins them again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from attrs import evolve

from swarm.model.codec.plain import dumps
from swarm.model.specs import Labels
from swarm.model.stacks import BACKUP_STEP_KIND, COPY_STEP_KIND, StackDeclaration


def split_declaration(declaration: StackDeclaration) -> Iterator[StackDeclaration]:
    """Yield one fragment for each object, and a last one with the declaration's other fields if any of them is set."""
    name = declaration.name
    yield from (StackDeclaration(name, networks=(network,)) for network in declaration.networks)
    yield from (StackDeclaration(name, files=(file,)) for file in declaration.files)
    yield from (StackDeclaration(name, services=(spec,)) for spec in declaration.services)
    yield from (StackDeclaration(name, copies=(rule,)) for rule in declaration.copies)
    yield from (StackDeclaration(name, volumes=(volume,)) for volume in declaration.volumes)
    yield from (StackDeclaration(name, backups=(rule,)) for rule in declaration.backups)
    yield from (StackDeclaration(name, path_copies=(copy,)) for copy in declaration.path_copies)
    rest = evolve(declaration, networks=(), files=(), services=(), copies=(), volumes=(), backups=(), path_copies=())
    if rest != StackDeclaration(name):
        yield rest


def join_fragments(name: str, fragments: Sequence[StackDeclaration]) -> StackDeclaration:
    """Return the declaration that holds the objects of all fragments, in order."""
    return StackDeclaration(
        name,
        tuple(chain.from_iterable(fragment.networks for fragment in fragments)),
        tuple(chain.from_iterable(fragment.files for fragment in fragments)),
        tuple(chain.from_iterable(fragment.services for fragment in fragments)),
        tuple(chain.from_iterable(fragment.needs for fragment in fragments)),
        tuple(chain.from_iterable(fragment.left_out for fragment in fragments)),
        tuple(chain.from_iterable(fragment.copies for fragment in fragments)),
        tuple(chain.from_iterable(fragment.volumes for fragment in fragments)),
        tuple(chain.from_iterable(fragment.backups for fragment in fragments)),
        next((fragment.paths for fragment in fragments if fragment.paths is not None), None),
        tuple(chain.from_iterable(fragment.path_copies for fragment in fragments)),
        next((fragment.env_files for fragment in fragments if fragment.env_files is not None), None),
        any(fragment.is_partial for fragment in fragments),
        tuple(chain.from_iterable(fragment.private_paths for fragment in fragments)),
    )


def measure_declaration(declaration: StackDeclaration) -> int:
    """Return the encoded size of a declaration in bytes."""
    return len(dumps(declaration, StackDeclaration))


def batch_declaration(declaration: StackDeclaration, batch_bytes_max: int) -> list[StackDeclaration]:
    """Split a declaration into at least one batch. A batch exceeds the limit only if it holds a single object."""
    batches: list[list[StackDeclaration]] = [[]]
    size_bytes = 0
    for fragment in split_declaration(declaration):
        fragment_bytes = measure_declaration(fragment)
        if batches[-1] and size_bytes + fragment_bytes > batch_bytes_max:
            batches.append([])
            size_bytes = 0
        batches[-1].append(fragment)
        size_bytes += fragment_bytes
    return [join_fragments(declaration.name, batch) for batch in batches]


def get_fragment_key(fragment: StackDeclaration) -> tuple[str, str]:
    """Return the kind and name of the object in a fragment, as its release step spells them."""
    return next(((kind, name) for kind, name, _ in list_declared_objects(fragment)), ("", ""))


def list_declared_objects(declaration: StackDeclaration) -> Iterator[tuple[str, str, Labels | None]]:
    """Yield the kind, name and labels of each object. Volumes outlive their stack and need not carry its label."""
    yield from (("network", network.name, network.labels) for network in declaration.networks)
    yield from ((file.kind.value, file.name, file.labels) for file in declaration.files)
    yield from (("service", spec.name, spec.labels) for spec in declaration.services)
    yield from (("volume", rule.name, None) for rule in declaration.copies)
    yield from (("volume", volume.name, None) for volume in declaration.volumes)
    yield from ((BACKUP_STEP_KIND, rule.name, None) for rule in declaration.backups)
    yield from ((COPY_STEP_KIND, copy.volume, None) for copy in declaration.path_copies)
