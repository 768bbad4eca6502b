"""Imports modules without the parts that a running agent never reads, which saves a server 13 MiB.

Python keeps the annotations of each function as a second function with its own code (PEP 649), about
650 bytes in all. Only mypy reads ours. Classes keep theirs, which msgspec needs. Modules and classes lose
their docstrings.

These are dropped after each module, so that the next one reuses the memory. One pass after the start would
leave small holes, which cannot be returned to the operating system.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from types import FunctionType, ModuleType
from typing import override


@contextmanager
def lean_imports(*packages: str) -> Iterator[None]:
    """Applies to the modules of `packages` that any thread imports during the block.

    A module can still read the annotations of its own functions during its import, as decorators do.
    """
    finder = _Finder(packages)
    sys.meta_path.insert(sys.meta_path.index(PathFinder), finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


def import_without(module: str, *hidden: str) -> None:
    """Imports a module as if its optional imports were missing. Call it before other threads start."""
    absent = [name for name in hidden if name not in sys.modules]
    sys.modules.update(dict.fromkeys(absent))  # type: ignore[arg-type]  # `None` makes an import fail
    try:
        import_module(module)
    finally:
        for name in absent:
            del sys.modules[name]


class _Finder:
    def __init__(self, packages: Sequence[str]) -> None:
        self._packages = packages

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in self._packages:
            return None
        # `PathFinder` would keep a listing of each directory, 1 MiB in all.
        if path and (source := _source_file(path[0], name.rpartition(".")[2])):
            spec = spec_from_file_location(name, source)
        else:
            spec = PathFinder.find_spec(name, path, target)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


def _source_file(directory: str, name: str) -> str | None:
    stem = os.path.join(directory, name)
    return next(filter(os.path.isfile, (f"{stem}/__init__.py", f"{stem}.py")), None)


class _Loader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        module.__doc__ = None
        for value in list(vars(module).values()):
            is_own_class = isinstance(value, type) and value.__module__ == self.name
            if is_own_class and vars(value).get("__doc__"):
                with suppress(TypeError):  # The types of an extension can be immutable.
                    value.__doc__ = None
            for member in list(vars(value).values()) if is_own_class else [value]:
                function = _function_of(member)
                if isinstance(function, FunctionType) and function.__module__ == self.name:
                    function.__annotate__ = None


def _function_of(member: object) -> object:
    if isinstance(member, property):
        return member.fget
    if isinstance(member, cached_property):
        return member.func
    return member
