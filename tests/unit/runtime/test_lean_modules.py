"""The agent drops the annotations of functions, and keeps those that msgspec needs."""

import sys
from collections.abc import Iterator
from importlib import import_module
from inspect import get_annotations
from pathlib import Path

import msgspec
import pytest

from proconsul.runtime.lean_modules import without_annotations
from proconsul.runtime.workers import load

SOURCE = """
from functools import cached_property
from msgspec import Struct
lazy import missing_module

def double(number: int) -> int:
    return 2 * number

AT_IMPORT = dict(double.__annotate__(1))

class Row(Struct, dict=True):
    size: int
    def method(self) -> int: ...
    @property
    def plain(self) -> int: ...
    @cached_property
    def cached(self) -> int: ...
"""


@pytest.fixture(autouse=True)
def packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for package in "shop", "shopping":
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").touch()
        (tmp_path / package / "rows.py").write_text(SOURCE)
    (tmp_path / "shop" / "importer.py").write_text("from shopping.rows import Row, double")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    for name in "shop", "shop.rows", "shop.importer", "shopping", "shopping.rows":
        sys.modules.pop(name, None)


async def test_functions_lose_their_annotations_after_an_import_on_a_thread() -> None:
    with without_annotations("shop"):
        rows = await load("shop.rows")
    functions = rows.double, rows.Row.method, rows.Row.plain.fget, rows.Row.cached.func
    assert [get_annotations(function) for function in functions] == [{}] * 4
    assert {"number": int, "return": int} == rows.AT_IMPORT
    assert rows.double(2) == 4


def test_a_struct_is_still_validated() -> None:
    with without_annotations("shop"):
        rows = import_module("shop.rows")
    with pytest.raises(msgspec.ValidationError, match="Expected `int`"):
        msgspec.convert({"size": "large"}, rows.Row)


def test_the_functions_of_other_packages_keep_their_annotations() -> None:
    with without_annotations("shop"):
        importer = import_module("shop.importer")
    assert get_annotations(importer.double) == {"number": int, "return": int}
    assert get_annotations(importer.Row.method) == {"return": int}


def test_imports_after_the_block_are_as_usual() -> None:
    with without_annotations("shop"):
        import_module("shop")
    assert get_annotations(import_module("shop.rows").double)


def test_a_missing_module_raises_the_usual_error() -> None:
    with without_annotations("shop"), pytest.raises(ModuleNotFoundError):
        import_module("shop.missing")
