"""Puts the resources of a proxy together from parts, and computes again only the parts that have changed.

A part is the result of a pure function. Its arguments are compared with those of the last time, which is
mostly a comparison of pointers. A part that cannot be computed is left out, so that one wrong setting does
not keep endpoints and intentions from the rest of the proxy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeAlias, TypeVarTuple

from proconsul.envoy.resources import Resource, ResourceSet
from proconsul.util.steps import Steps

Arguments = TypeVarTuple("Arguments")
Part: TypeAlias = Iterator[Resource | None]
"""Yields resources, and None wherever else the computation may be interrupted."""
_Known: TypeAlias = dict[tuple[object, str], tuple[tuple[Any, ...], list[Resource]]]


class Assembly:
    """The parts of one proxy. Call `add` for each part and then `finish`, once for every snapshot."""

    def __init__(self) -> None:
        self._previous: _Known = {}
        self._parts: _Known = {}
        """The arguments and the resources of each part, by its function and its name."""
        self._by_type: dict[str, dict[str, Resource]] = {}
        self._problems: list[str] = []

    def add(
        self,
        name: str,
        make: Callable[[*Arguments], Iterable[Resource | None]],
        *arguments: *Arguments,
    ) -> Steps[bool]:
        """Adds the resources of `make(*arguments)`, and returns True if there are any.

        Of two with the same type and name, the first stays.
        """
        part = self._previous.pop((make, name), None)
        if part is None or part[0] != arguments:
            part = (arguments, [])
            try:
                for resource in make(*arguments):
                    if resource is not None:
                        part[1].append(resource)
                    yield
            except ValueError as error:  # protobuf raises it, too, for values that do not fit
                self._problems.append(f"{name} is left out: {error}")
                return False
        self._parts[make, name] = part
        for resource in part[1]:
            self._by_type.setdefault(resource.type_url, {}).setdefault(resource.name, resource)
        yield
        return bool(part[1])

    def finish(self) -> ResourceSet:
        """Returns everything that was added since the last call."""
        resources = ResourceSet(self._by_type, tuple(self._problems))
        self._previous, self._parts, self._by_type, self._problems = self._parts, {}, {}, []
        return resources
