"""Provides decorators that add shared options to commands.

A command's signature is built only when Typer reads it, so that `svc ls` does not pay for the hundred flags of `svc
create`.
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
    build_context,
    build_list_context,
    build_wait_options,
)

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

_Options = dict[str, tuple[Any, Any]]
"""A mapping from each option's name to its annotated type and default value."""

_CONTEXT_OPTIONS: _Options = {"socket": (Socket, None), "format": (Format, "table"), "quiet": (Quiet, False)}
_LIST_OPTIONS: _Options = {"filter": (Filter, None), **_CONTEXT_OPTIONS, "format": (ListFormat, "table")}
_TASK_LIST_OPTIONS: _Options = {"no_trunc": (NoTrunc, False), **_LIST_OPTIONS}
_WAIT_OPTIONS: _Options = {"detach": (Detach, False), "timeout": (Timeout, None)}
_STALE_OPTIONS: _Options = {"stale": (Stale, False)}
_TYPE_CHECKING_NAMES = (
    "Context",
    "WaitOptions",
    "StartOptions",
    "ConnectionOptions",
    "TargetOptions",
    "PasswordOptions",
)
"""The types in commands' signatures that are imported only for type checkers."""


def _read_parameters(function: Callable[..., object]) -> Iterable[inspect.Parameter]:
    unknown = dict.fromkeys(_TYPE_CHECKING_NAMES, object)
    return inspect.signature(function, eval_str=True, locals=unknown).parameters.values()


class _CommandWrapper:
    """Wraps a command's function for Typer. `_made` names the function's parameters that are built from options."""

    _made: tuple[str, ...] = ()

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function
        self.__name__, self.__doc__ = function.__name__, function.__doc__

    def _build_options(self) -> Iterable[inspect.Parameter]:
        """Return the options to add to the function's own parameters."""
        raise NotImplementedError

    @cached_property
    def __signature__(self) -> inspect.Signature:
        parameters = _read_parameters(self._function)
        return inspect.Signature(
            [*(param for param in parameters if param.name not in self._made), *self._build_options()]
        )

    @property
    def __annotations__(self) -> dict[str, Any]:  # type: ignore[override]  # mimics a function
        return {name: param.annotation for name, param in self.__signature__.parameters.items()}


class _ContextCommandWrapper(_CommandWrapper):
    _made = ("context", "wait", "stale")

    def __init__(
        self, function: Callable[..., None], make_context: Callable[..., Context], shared_options: _Options
    ) -> None:
        super().__init__(function)
        self._make, self._shared = make_context, shared_options

    def __call__(self, **values: Any) -> None:
        context = self._make(**{name: values.pop(name) for name in self._shared})
        if "detach" in values:
            values["wait"] = build_wait_options(values.pop("detach"), values.pop("timeout"), context.quiet)
        self._function(context=context, **values)

    def _build_options(self) -> Iterable[inspect.Parameter]:
        parameters = inspect.signature(self._function).parameters
        options = (
            (_WAIT_OPTIONS if "wait" in parameters else {})
            | self._shared
            | (_STALE_OPTIONS if "stale" in parameters else {})
        )
        for name, (kind, default) in options.items():
            yield inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=kind)


def pass_context(function: Callable[..., None]) -> _ContextCommandWrapper:
    """Pass the function a `context` built from `--socket`, `--format` and `--quiet`.

    If it has a `wait` parameter, also pass that, built from `--detach` and `--timeout`.
    """
    return _ContextCommandWrapper(function, build_context, _CONTEXT_OPTIONS)


def pass_list_context(function: Callable[..., None]) -> _ContextCommandWrapper:
    """Decorate a list command like `pass_context`, adding `--filter` and column templates.

    If the function has a `stale` parameter, also add the `--stale` option.
    """
    return _ContextCommandWrapper(function, build_list_context, _LIST_OPTIONS)


def pass_tasks_context(function: Callable[..., None]) -> _ContextCommandWrapper:
    """Decorate a task list command like `pass_list_context`, adding `--no-trunc`."""
    return _ContextCommandWrapper(function, build_list_context, _TASK_LIST_OPTIONS)


class _OptionGroupCommandWrapper(_CommandWrapper):
    def __init__(self, function: Callable[..., None], name: str, build: Callable[..., object]) -> None:
        super().__init__(function)
        self._name, self._build = name, build

    def __call__(self, **values: Any) -> None:
        group = self._build(**{name: values.pop(name) for name in inspect.signature(self._build).parameters})
        self._function(**values, **{self._name: group})

    @cached_property
    def __signature__(self) -> inspect.Signature:
        parameters: list[inspect.Parameter] = []
        for parameter in _read_parameters(self._function):
            parameters += _read_parameters(self._build) if parameter.name == self._name else [parameter]
        return inspect.Signature([parameter.replace(kind=parameter.KEYWORD_ONLY) for parameter in parameters])


def add_option_group(
    name: str, build: Callable[..., object]
) -> Callable[[Callable[..., None]], _OptionGroupCommandWrapper]:
    """Replace the function's parameter `name` with the options that `build` declares, at the same position in the help.

    The parameter receives the result of calling `build` with the values of these options.
    """
    return lambda function: _OptionGroupCommandWrapper(function, name, build)


class _ServiceFlagsCommandWrapper(_CommandWrapper):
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
        from swarm.commands.services.flags import FlagScope, build_parameters

        return build_parameters(FlagScope[self._command])

    def _build_options(self) -> Iterable[inspect.Parameter]:
        return self._flags.values()


def add_service_flags(command: str) -> Callable[[Callable[..., None]], _ServiceFlagsCommandWrapper]:
    """Add the service flags for `command`, which is `CREATE` or `UPDATE`.

    The function receives the flags that were given as `flags: dict[str, Any]`. Flags that were not given are absent, so
    that "not given" can be distinguished from "given as 0".
    """
    return lambda function: _ServiceFlagsCommandWrapper(function, command)
