"""Decorators that give commands options which many of them share.

The signature that Typer shows is made when Typer reads it, so that `svc ls` does not pay for the hundred flags of
`svc create`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from swarm.commands.tree.options import (
    Detach,
    Filter,
    Format,
    ListFormat,
    NoTrunc,
    Quiet,
    Socket,
    Stale,
    Timeout,
    context_of,
    list_context_of,
    wait_of,
)

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

_Options = dict[str, tuple[Any, Any]]
"""The kind and the default of each."""

_CONTEXT: _Options = {"socket": (Socket, None), "format": (Format, "table"), "quiet": (Quiet, False)}
_LIST: _Options = {"filter": (Filter, None), **_CONTEXT, "format": (ListFormat, "table")}
_TASKS: _Options = {"no_trunc": (NoTrunc, False), **_LIST}
_WAIT: _Options = {"detach": (Detach, False), "timeout": (Timeout, None)}
_STALE: _Options = {"stale": (Stale, False)}


class _Decorated:
    """A command's function for Typer. `_made` are the parameters that are made of options."""

    _made: tuple[str, ...] = ()

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function
        self.__name__, self.__doc__ = function.__name__, function.__doc__

    def _options(self) -> Iterable[inspect.Parameter]:
        """The options that are added to the function's own."""
        raise NotImplementedError

    @cached_property
    def __signature__(self) -> inspect.Signature:
        unknown = dict.fromkeys(("Context", "Wait"), object)  # imported for type checkers only
        own = inspect.signature(self._function, eval_str=True, locals=unknown).parameters.values()
        return inspect.Signature([*(one for one in own if one.name not in self._made), *self._options()])

    @property
    def __annotations__(self) -> dict[str, Any]:  # type: ignore[override]  # as of a function
        return {name: one.annotation for name, one in self.__signature__.parameters.items()}


class _WithContext(_Decorated):
    _made = ("context", "wait", "stale")

    def __init__(self, function: Callable[..., None], make: Callable[..., Context], shared: _Options) -> None:
        super().__init__(function)
        self._make, self._shared = make, shared

    def __call__(self, **values: Any) -> None:
        context = self._make(**{name: values.pop(name) for name in self._shared})
        if "detach" in values:
            values["wait"] = wait_of(values.pop("detach"), values.pop("timeout"), context.quiet)
        self._function(context=context, **values)

    def _options(self) -> Iterable[inspect.Parameter]:
        own = inspect.signature(self._function).parameters
        options = (_WAIT if "wait" in own else {}) | self._shared | (_STALE if "stale" in own else {})
        for name, (kind, default) in options.items():
            yield inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=kind)


def with_context(function: Callable[..., None]) -> _WithContext:
    """Give the function a `context`, made of --socket, --format and --quiet.

    If it has a parameter `wait`, it also gets one, made of --detach and --timeout.
    """
    return _WithContext(function, context_of, _CONTEXT)


def with_list_context(function: Callable[..., None]) -> _WithContext:
    """The same for a command that prints a list, whose context also has --filter and formats with columns.

    If it has a parameter `stale`, it also gets that option.
    """
    return _WithContext(function, list_context_of, _LIST)


def with_tasks_context(function: Callable[..., None]) -> _WithContext:
    """The same for a list of tasks, which also takes --no-trunc."""
    return _WithContext(function, list_context_of, _TASKS)


class _WithFlags(_Decorated):
    _made = ("flags",)

    def __init__(self, function: Callable[..., None], command: str) -> None:
        super().__init__(function)
        self._command = command

    def __call__(self, **values: Any) -> None:
        typed = {key: values.pop(key) for key in self._flags}
        given = {key: value for key, value in typed.items() if value is not None and value != []}
        self._function(**values, flags=given)

    @cached_property
    def _flags(self) -> Mapping[str, inspect.Parameter]:
        from swarm.commands.services.flags import On, parameters_of

        return parameters_of(On[self._command])

    def _options(self) -> Iterable[inspect.Parameter]:
        return self._flags.values()


def with_flags(command: str) -> Callable[[Callable[..., None]], _WithFlags]:
    """Add the flags of a service, as `CREATE` or `UPDATE` takes them.

    The function gets those that were given as `flags: dict[str, Any]`. A flag that was not given is absent from it, so
    that "not given" and "given as 0" can be told apart.
    """
    return lambda function: _WithFlags(function, command)
