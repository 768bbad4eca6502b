"""Counts the objects that running agents keep alive."""

import gc
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from types import ModuleType

from tests.support.simulation.machine import Machine

_CONTAINERS = (dict, list, set, deque)


def count_objects(machines: Iterable[Machine]) -> Counter[str]:
    """Returns the number of instances of each of our classes, and of the items in each of their attributes.

    The keys are like "ACLToken" and "RowCache._entries". The globals of modules are left out, since all
    simulated processes share them.
    """
    counts = Counter[str]()
    for found in _reachable([machine.agent for machine in machines]):
        kind = type(found)
        if not str(kind.__module__).startswith("proconsul"):
            continue
        counts[kind.__name__] += 1
        slots = (name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))
        for name in (*getattr(found, "__dict__", ()), *slots):
            if name == "__weakref__":
                continue
            if isinstance(value := getattr(found, name, None), _CONTAINERS):
                counts[f"{kind.__name__}.{name}"] += len(value)
    return counts


def _reachable(roots: list[object]) -> Iterator[object]:
    seen: dict[int, object] = {}
    while roots:
        found = roots.pop()
        is_foreign = str(type(found).__module__).startswith(("tests", "logging"))
        is_global = isinstance(found, type | ModuleType) or (
            type(found) is dict and "__builtins__" in found
        )
        if id(found) not in seen and not is_foreign and not is_global:
            seen[id(found)] = found
            roots += gc.get_referents(found)
            yield found
