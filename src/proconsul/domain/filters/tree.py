"""The tree of a `?filter=` expression (go-bexpr 0.1.2, `ast.go`)."""

from enum import Enum

from msgspec import Struct


class Operator(Enum):
    """The comparisons. The values are their names in errors."""

    EQUAL = "Equal"
    NOT_EQUAL = "Not Equal"
    IN = "In"
    NOT_IN = "Not In"
    IS_EMPTY = "Is Empty"
    IS_NOT_EMPTY = "Is Not Empty"
    MATCHES = "Matches"
    NOT_MATCHES = "Not Matches"


class Match(Struct, frozen=True):
    """One comparison. `value` is None for `is empty` and `is not empty`."""

    selector: tuple[str, ...]
    operator: Operator
    value: str | None


class Not(Struct, frozen=True):
    of: Expression


class Both(Struct, frozen=True):
    """True if all parts are true."""

    parts: tuple[Expression, ...]


class Either(Struct, frozen=True):
    """True if one of the parts is true."""

    parts: tuple[Expression, ...]


type Expression = Match | Not | Both | Either
