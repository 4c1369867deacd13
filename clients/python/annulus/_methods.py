"""Lets the sync and the async classes share their methods. Each method is written once, as a plan."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, overload

from . import _options
from ._cluster import Plan

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
P = ParamSpec("P")
F = TypeVar("F", bound=Callable[..., Any])


class Blocking:
    """Carries out plans, and returns their results."""

    def _run(self, plan: Plan[T]) -> T:
        raise NotImplementedError


class Awaiting:
    """Carries out plans in coroutines."""

    async def _run(self, plan: Plan[T]) -> T:
        raise NotImplementedError


class Method(Protocol[P, T_co]):
    """Tells type checkers what a method returns: a result in a sync class, and a coroutine in an async one."""

    @overload
    def __get__(self, instance: Blocking, owner: Any) -> Callable[P, T_co]: ...
    @overload
    def __get__(self, instance: Awaiting, owner: Any) -> Callable[P, Coroutine[Any, Any, T_co]]: ...


def method(plan: Callable[Concatenate[Any, P], Plan[T]]) -> Method[P, T]:
    """Decorates a method that returns a plan. When it is called, the object carries out the plan."""
    # So that help() shows the type of the result.
    plan.__annotations__["return"] = plan.__annotations__["return"].removeprefix("Plan[").removesuffix("]")

    @functools.wraps(plan)
    def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        return self._run(plan(self, *args, **kwargs))

    return checked(call)


def checked(target: F) -> F:
    """Decorates a function or a class, so that it refuses unknown keywords at once, and names the right ones."""
    function: Any = vars(target)["__init__"] if isinstance(target, type) else target
    known = keywords_of(function)

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        _options.check_names(target.__name__, kwargs, known)
        return function(*args, **kwargs)

    if isinstance(target, type):
        target.__init__ = call  # type: ignore[misc]
        return target
    return cast(F, call)


def keywords_of(function: Callable[..., Any]) -> set[str]:
    """The names of the parameters, and those in `**options: Unpack[SomeOptions]`."""
    names: set[str] = set()
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind is parameter.VAR_KEYWORD:
            kind = getattr(_options, parameter.annotation.removeprefix("Unpack[").removesuffix("]"))
            names |= kind.__optional_keys__
        elif parameter.name != "self":
            names.add(parameter.name)
    return names
