"""Hides large lists and maps of rows from the cyclic garbage collector.

The collector visits every item of a new list three times, each time without a pause. For half a million rows,
one visit stops all threads for 50 ms. Rows do not refer to the lists that hold them, so it finds nothing
there. CPython does the same by itself for some tuples and maps. A hidden object is still freed when nothing
refers to it.
"""

from __future__ import annotations

import ctypes
from typing import Any, TypeVar

C = TypeVar("C", bound=list[Any] | dict[Any, Any] | tuple[Any, ...])

_untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def untracked(container: C) -> C:
    """Hides and returns `container`. If it became part of a cycle, that would never be freed.

    A list stays hidden while it grows. A `dict` is visible again once it gets a key or value that is visible.
    """
    _untrack(container)
    return container
