"""Drops the annotations of functions when their modules are imported, which saves a server 10 MiB.

Python keeps the annotations of each function as a second function with its own code (PEP 649), about
650 bytes in all. Only mypy reads ours. Classes keep theirs, which msgspec needs.

They are dropped after each module, so that the next one reuses the memory. One pass after the start would
leave small holes, which cannot be returned to the operating system.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType
from typing import override


@contextmanager
def without_annotations(*packages: str) -> Iterator[None]:
    """Applies to the modules of `packages` that any thread imports during the block.

    A module can still read the annotations of its own functions during its import, as decorators do.
    """
    finder = _Finder(packages)
    sys.meta_path.insert(sys.meta_path.index(PathFinder), finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


class _Finder:
    def __init__(self, packages: Sequence[str]) -> None:
        self._packages = packages

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in self._packages:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for value in list(vars(module).values()):
            is_own_class = isinstance(value, type) and value.__module__ == self.name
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
