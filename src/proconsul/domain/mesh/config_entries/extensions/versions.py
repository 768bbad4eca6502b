"""Version constraints in the syntax of hashicorp/go-version, such as `>= 1.26, < 2` or `~> 1.40.0`."""

import operator
import re

from proconsul.util.goquote import go_quote

_CONSTRAINT = re.compile(
    r"(~>|[!<>]?=|[<>]|) *v?(\d{1,9}(?:\.\d{1,9}){0,2})(-[\w.~-]+)?(?:\+[\w.~-]+)?", re.ASCII
)
_COMPARISONS = {
    "": operator.eq,
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def satisfies(version: tuple[int, ...], constraints: str) -> bool:
    """Returns True if a release, given as three numbers, meets all constraints.

    The unknown version `()` meets only the empty string. Raises ValueError for invalid syntax.
    """
    if not constraints:
        return True
    results = [_meets(version, part.strip()) for part in constraints.split(",")]
    return bool(version) and all(results)


def _meets(version: tuple[int, ...], constraint: str) -> bool:
    if (match := _CONSTRAINT.fullmatch(constraint)) is None:
        raise ValueError(f'{go_quote(constraint[:64])} is not a version constraint like ">= 1.26"')
    sign, numbers, prerelease = match.groups()
    given = tuple(map(int, numbers.split(".")))
    bound = (*given, 0, 0)[:3]
    if sign == "~>":
        return not prerelease and version >= bound and version[: len(given) - 1] == given[:-1]
    return bool(_COMPARISONS[sign]((version, True), (bound, not prerelease)))
