"""The agent drops the annotations of functions, and keeps those that msgspec needs."""

import sys
from collections.abc import Iterator
from importlib import import_module
from inspect import get_annotations
from pathlib import Path

import msgspec
import pytest

from proconsul.runtime.lean_modules import import_without, lean_imports
from proconsul.runtime.workers import load

SOURCE = """
'Rows.'
from functools import cached_property
from msgspec import Struct
lazy import missing_module

def double(number: int) -> int:
    return 2 * number

AT_IMPORT = dict(double.__annotate__(1))

class Row(Struct, dict=True):
    'A row.'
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
    with lean_imports("shop"):
        rows = await load("shop.rows")
    functions = rows.double, rows.Row.method, rows.Row.plain.fget, rows.Row.cached.func
    assert [get_annotations(function) for function in functions] == [{}] * 4
    assert {"number": int, "return": int} == rows.AT_IMPORT
    assert rows.double(2) == 4


def test_a_struct_is_still_validated() -> None:
    with lean_imports("shop"):
        rows = import_module("shop.rows")
    with pytest.raises(msgspec.ValidationError, match="Expected `int`"):
        msgspec.convert({"size": "large"}, rows.Row)


def test_the_functions_of_other_packages_keep_their_annotations() -> None:
    with lean_imports("shop"):
        importer = import_module("shop.importer")
    assert get_annotations(importer.double) == {"number": int, "return": int}
    assert get_annotations(importer.Row.method) == {"return": int}


def test_imports_after_the_block_are_as_usual() -> None:
    with lean_imports("shop"):
        import_module("shop")
    assert get_annotations(import_module("shop.rows").double)


def test_a_missing_module_raises_the_usual_error() -> None:
    with lean_imports("shop"), pytest.raises(ModuleNotFoundError):
        import_module("shop.missing")


def test_modules_and_classes_lose_their_docstrings() -> None:
    with lean_imports("shop"):
        rows = import_module("shop.rows")
    other = import_module("shopping.rows")
    assert (rows.__doc__, rows.Row.__doc__) == (None, None)
    assert (other.__doc__, other.Row.__doc__) == ("Rows.", "A row.")


def test_no_listing_of_a_package_is_kept(tmp_path: Path) -> None:
    with lean_imports("shop"):
        rows = import_module("shop.rows")
    assert rows.__file__ == str(tmp_path / "shop/rows.py")
    assert str(tmp_path / "shop") not in sys.path_importer_cache


def test_a_package_wins_over_a_module_of_its_name(tmp_path: Path) -> None:
    (tmp_path / "shop/rows").mkdir()
    (tmp_path / "shop/rows/__init__.py").touch()
    with lean_imports("shop"):
        assert import_module("shop.rows").__path__ == [str(tmp_path / "shop/rows")]


def test_a_hidden_module_is_missing_only_during_the_import(tmp_path: Path) -> None:
    optional = "try:\n    import shopping\nexcept ImportError:\n    shopping = None"
    (tmp_path / "shop/importer.py").write_text(optional)
    import_without("shop.importer", "shopping")
    assert sys.modules["shop.importer"].shopping is None
    assert import_module("shopping.rows").double(2) == 4


def test_an_immutable_type_keeps_its_docstring(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "collections")
    with lean_imports("collections"):
        assert import_module("collections").deque.__doc__
