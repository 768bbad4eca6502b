"""Values in the code, for tests that compare pages with them."""

from importlib import import_module
from operator import attrgetter


def value_at(where: str) -> object:
    """The value at `module:name`, where the name may be `Class().field`. The module is one of proconsul's."""
    module, _, name = where.partition(":")
    found = import_module(f"proconsul.{module}")
    if "()" in name:
        made, _, attribute = name.partition("().")
        return getattr(getattr(found, made)(), attribute)
    return attrgetter(name)(found)
