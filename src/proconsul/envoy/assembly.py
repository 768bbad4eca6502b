"""Puts the resources of a proxy together from parts, and computes again only the parts that have changed.

A part is the result of a pure function. Its arguments are compared with those of the last time, which is
mostly a comparison of pointers. A part that cannot be computed is left out, so that one wrong setting does
not keep endpoints and intentions from the rest of the proxy.

One change often concerns many proxies of an agent. They share the parts that have equal arguments.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable, Iterator
from typing import Any, NamedTuple, TypeAlias, TypeVar, TypeVarTuple
from weakref import WeakValueDictionary

from proconsul.envoy.encoding import RESOURCE_BYTES_MAX, TooLargeError
from proconsul.envoy.resources import Resource, ResourceSet
from proconsul.util.steps import Steps, mapped, ordered

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")
Part: TypeAlias = Iterator[Resource | None]
"""Yields resources, and None wherever else the computation may be interrupted."""
PartWith: TypeAlias = Generator[Resource | None, None, T]
"""A part that also returns a value, from which other parts are made."""


class _Computation:
    """The computation of a part. Every proxy that needs it may advance it, so none waits for another."""

    __slots__ = ("__weakref__", "arguments", "error", "resources", "rest", "value")

    def __init__(self, arguments: tuple[Any, ...], part: Part) -> None:
        self.arguments = arguments
        self.rest: Part | None = part
        """None once the computation has ended."""
        self.resources: list[Resource] = []
        self.value: Any = None
        self.error: Exception | None = None

    def complete(self) -> Steps[None]:
        """Runs the remaining steps."""
        while self.rest is not None:
            try:
                if (resource := next(self.rest)) is not None:
                    self.resources.append(resource)
            except StopIteration as done:
                self.rest, self.value = None, done.value
            except Exception as error:  # noqa: BLE001 - every proxy that needs the part gets the error
                self.rest, self.resources, self.error = None, [], error
            yield


class _Group(NamedTuple):
    """The value of a part that consists of other parts."""

    parts: dict[Hashable, _Computation]
    problems: list[str]


SharedParts: TypeAlias = WeakValueDictionary[Hashable, _Computation]
"""The newest computation for each key, as long as a proxy uses it."""


class Assembly:
    """The parts of one proxy. For every snapshot, add all parts and then call `finish`."""

    def __init__(self, shared: SharedParts | None = None) -> None:
        self._shared = SharedParts() if shared is None else shared
        self._previous: dict[Hashable, _Computation] = {}
        self._parts: dict[Hashable, _Computation] = {}
        """By the function and the name of each part."""
        self._by_type: dict[str, dict[str, Resource]] = {}
        self._problems: list[str] = []

    def add(
        self, name: str, make: Callable[[*Arguments], Part], *arguments: *Arguments
    ) -> Steps[bool]:
        """Adds the resources of `make(*arguments)`, and returns True if there are any.

        Of two with the same type and name, the first stays.
        """
        part = self._previous.pop((make, name), None)
        if part is None or part.arguments != arguments:
            part = _Computation(arguments, make(*arguments))
            yield from part.complete()
        self._include(name, make, part)
        yield
        return bool(part.resources)

    def share(
        self,
        name: str,
        key: Hashable,
        make: Callable[[*Arguments], PartWith[T]],
        *arguments: *Arguments,
    ) -> Steps[T | None]:
        """Adds a part that other proxies may have, too. Returns its value, or None if it is left out.

        `key` finds another proxy's part, which is used if the arguments are equal. Do not change the value.
        """
        part = yield from self._shared_part(name, key, make, arguments, make(*arguments))
        value: T | None = part.value
        return value

    def share_group(
        self,
        name: str,
        key: Hashable,
        fill: Callable[[Assembly, *Arguments], Steps[None]],
        *arguments: *Arguments,
    ) -> Steps[None]:
        """Adds the parts that `fill` adds to an assembly, and shares them as a single part."""
        before = self._previous.get((fill, name))

        def group() -> PartWith[_Group]:
            inner = Assembly(self._shared)
            inner._previous = dict(before.value.parts) if before and before.value else {}
            yield from fill(inner, *arguments)
            for resources in inner._by_type.values():
                yield from resources.values()
            return _Group(inner._parts, inner._problems)

        if filled := (yield from self._shared_part(name, key, fill, arguments, group())).value:
            self._problems += filled.problems

    def leave_out(self, name: str, reason: object) -> None:
        """Notes for the log why something is missing."""
        self._problems.append(f"{name} is left out: {reason}")

    def fitting(self, by_service: dict[str, list[bytes]]) -> Steps[list[bytes]]:
        """Returns the pieces of a resource that several services share.

        If they are too large together, the largest services are left out, so that the others still work.
        """
        sizes = yield from mapped(by_service, lambda name: (sum(map(len, by_service[name])), name))
        total, left_out = 0, set()
        for size, name in (yield from ordered(sizes)):
            total += size
            if total > RESOURCE_BYTES_MAX:
                left_out.add(name)
                self.leave_out(name, TooLargeError())
        return [piece for name in by_service if name not in left_out for piece in by_service[name]]

    def _shared_part(
        self, name: str, key: Hashable, make: Hashable, arguments: tuple[Any, ...], anew: Part
    ) -> Steps[_Computation]:
        """`anew` runs only if neither this proxy nor another one has the part."""
        part = self._previous.pop((make, name), None)
        if part is None or part.arguments != arguments:
            part = self._shared.get((make, key))
            if part is None or part.arguments != arguments:
                part = self._shared[make, key] = _Computation(arguments, anew)
            yield from part.complete()
        self._include(name, make, part)
        yield
        return part

    def _include(self, name: str, make: Hashable, part: _Computation) -> None:
        if part.error is not None:
            # Protobuf raises ValueError, too, for values that do not fit. Other errors need their type.
            self.leave_out(
                name, part.error if isinstance(part.error, ValueError) else repr(part.error)
            )
        self._parts[make, name] = part
        for resource in part.resources:
            self._by_type.setdefault(resource.type_url, {}).setdefault(resource.name, resource)

    def finish(self) -> ResourceSet:
        """Returns everything that was added since the last call."""
        resources = ResourceSet(self._by_type, tuple(dict.fromkeys(self._problems)))
        self._previous, self._parts, self._by_type, self._problems = self._parts, {}, {}, []
        return resources
