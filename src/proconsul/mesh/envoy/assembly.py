"""Puts the resources of a proxy together from parts, and computes again only the parts that have changed.

A part is the result of a pure function. Its arguments are compared with those of the last time, which is
mostly a comparison of pointers. A part that cannot be computed is left out, so that one wrong setting does
not keep endpoints and intentions from the rest of the proxy.

One change often concerns many proxies of an agent. They share the parts that have equal arguments.
"""

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from typing import Any
from weakref import WeakValueDictionary

from proconsul.mesh.envoy.resources import (
    RESOURCE_BYTES_MAX,
    ResourceSet,
    ResourceTooLargeError,
    XdsResource,
)

type Part = Iterable[XdsResource]


@dataclass(slots=True, weakref_slot=True)
class _Result:
    """The result of a part's function for `arguments`. It never changes, so threads may share it."""

    arguments: tuple[Any, ...]
    value: Any = None
    error: str | None = None


SharedParts = WeakValueDictionary[Hashable, _Result]
"""The newest result for each key, as long as a proxy uses it."""


class Assembly:
    """The parts of one proxy. For every snapshot, add all parts and then call `finish`."""

    def __init__(self, shared: SharedParts | None = None) -> None:
        self._shared = SharedParts() if shared is None else shared
        self._previous: dict[Hashable, _Result] = {}
        self.parts: dict[Hashable, _Result] = {}
        """By the function and the name of each part."""
        self.resources: list[XdsResource] = []
        """The resources so far. Of two with the same type and name, the first stays."""
        self.problems: list[str] = []

    def add[*Arguments](
        self, name: str, make: Callable[[*Arguments], Part], *arguments: *Arguments
    ) -> bool:
        """Adds the resources of `make(*arguments)`, and returns True if there are any."""
        resources = self._cached(name, None, make, arguments, lambda: list(make(*arguments)))
        self.resources += resources or ()
        return bool(resources)

    def share[*Arguments, T](
        self, name: str, key: Hashable, make: Callable[[*Arguments], T], *arguments: *Arguments
    ) -> T | None:
        """Returns `make(*arguments)`, a value from which other parts are made, or None if that fails.

        `key` finds another proxy's value, which is used if the arguments are equal. Do not change the value.
        """
        return self._cached(name, key, make, arguments, lambda: make(*arguments))

    def share_group[*Arguments, T](
        self,
        name: str,
        key: Hashable,
        fill: Callable[[Assembly, *Arguments], T],
        *arguments: *Arguments,
    ) -> T | None:
        """Adds the parts that `fill` adds to an assembly, and shares them as a single part.

        Returns the result of `fill`, or None if it fails.
        """
        before = self._previous.get((fill, name))

        def build() -> tuple[Assembly, T]:
            inner = Assembly(self._shared)
            inner._previous = before.value[0].parts if before and before.value else {}
            result = fill(inner, *arguments)
            inner._previous = {}
            return inner, result

        if (built := self._cached(name, key, fill, arguments, build)) is None:
            return None
        group, result = built
        self.resources += group.resources
        self.problems += group.problems
        return result

    def leave_out(self, name: str, reason: object) -> None:
        """Notes for the log why something is missing."""
        self.problems.append(f"{name} is left out: {reason}")

    def fit(self, by_service: dict[str, list[bytes]]) -> list[bytes]:
        """Returns the encoded messages of a resource that several services share.

        If they are too large together, the largest services are left out, so that the others still work.
        """
        total = 0
        kept = dict(by_service)
        for size, name in sorted((sum(map(len, kept[name])), name) for name in kept):
            total += size
            if total > RESOURCE_BYTES_MAX:
                del kept[name]
                self.leave_out(name, ResourceTooLargeError())
        return [message for messages in kept.values() for message in messages]

    def finish(self) -> ResourceSet:
        """Returns everything that was added since the last call."""
        result = ResourceSet.of(self.resources, tuple(dict.fromkeys(self.problems)))
        self._previous = self.parts
        self.parts = {}
        self.resources = []
        self.problems = []
        return result

    def _cached[T](
        self,
        name: str,
        key: Hashable,
        make: Hashable,
        arguments: tuple[Any, ...],
        build: Callable[[], T],
    ) -> T | None:
        """Calls `build` unless this proxy has its result, or another one has shared it under `key`."""
        part = self._previous.get((make, name))
        if part is None or part.arguments != arguments:
            part = None if key is None else self._shared.get((make, key))
            if part is None or part.arguments != arguments:
                part = _attempt(build, arguments)
                if key is not None:
                    self._shared[make, key] = part
        if part.error is not None:
            self.leave_out(name, part.error)
        self.parts[make, name] = part
        value: T | None = part.value
        return value


def _attempt(build: Callable[[], object], arguments: tuple[Any, ...]) -> _Result:
    try:
        return _Result(arguments, build())
    except ValueError as error:  # protobuf raises it, too, for values that do not fit
        return _Result(arguments, error=str(error))
    except Exception as error:  # noqa: BLE001 - it is logged, and the other parts still work
        return _Result(arguments, error=repr(error))
