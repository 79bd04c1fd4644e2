"""Finds dependency cycles between services, and sorts services into start order."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping


def find_dependency_cycle(names: Iterable[str], get_dependencies: Callable[[str], Iterable[str]]) -> list[str]:
    """Return a dependency cycle reachable from `names`, in order and with its first service repeated at the end.

    Return an empty list if there is none. `get_dependencies` returns the dependencies of a service.
    """
    done: set[str] = set()
    for first in names:
        path: dict[str, None] = {}
        # An iterative depth-first search. An entry marked True pops its service off the path once all its dependencies
        # are done.
        ahead = [(first, False)]
        while ahead:
            name, is_over = ahead.pop()
            if is_over:
                del path[name]
                done.add(name)
            elif name in path:
                visited = list(path)
                return [*visited[visited.index(name) :], name]
            elif name not in done:
                path[name] = None
                ahead.append((name, True))
                ahead += [(needed, False) for needed in get_dependencies(name)]
    return []


def sort_by_start_order(dependencies: Mapping[str, Iterable[str]]) -> list[list[str]]:
    """Sort services into groups, each of which depends only on earlier groups. Services blocked by a cycle form the
    last group.
    """
    # Kahn's algorithm, one level at a time.
    position = {name: index for index, name in enumerate(dependencies)}
    unstarted = {
        name: {other for other in needs if other in dependencies} - {name} for name, needs in dependencies.items()
    }
    dependents: dict[str, list[str]] = {name: [] for name in dependencies}
    for name, needs in unstarted.items():
        for needed in needs:
            dependents[needed].append(name)
    groups: list[list[str]] = []
    ready = [name for name, needs in unstarted.items() if not needs]
    while ready:
        groups.append(sorted(ready, key=position.__getitem__))
        ready = []
        for name in groups[-1]:
            for dependent in dependents[name]:
                unstarted[dependent].remove(name)
                if not unstarted[dependent]:
                    ready.append(dependent)
    blocked = [name for name, needs in unstarted.items() if needs]
    return [*groups, blocked] if blocked else groups
