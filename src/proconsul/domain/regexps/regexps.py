"""Go's regular expressions in linear time, for filter expressions, prepared queries and events.

Clients choose them, and Python's own engine could block the loop for a long time, because it backtracks.
`syntax` parses them, and `engine` runs them. Both are loaded with the first use. Parsing and matching work in
steps, and count their cost.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from proconsul.domain.errors import DomainError
from proconsul.util.steps import Effort, Steps, TooCostlyError, run_to_completion

if TYPE_CHECKING:
    from proconsul.domain.regexps.engine import Regexp

EXPRESSION_CHARS_MAX = 4096
PROGRAM_MAX = 2_000
"""The limit for instructions. Repetitions are expanded."""
SMALL_PROGRAM_MAX, SMALL_EFFORT_MAX = 500, 40_000
"""The limits for filters of events and queries, which all members of a pool apply at once: about 3 ms."""
_COMPILING_UNITS = 8
"""The `Effort` of parsing one character, and also that of adding one instruction."""


class RegexpError(DomainError):
    """The expression is invalid. The text is that of Go's `regexp.Compile`."""

    def __init__(self, problem: str, where: str) -> None:
        super().__init__(f"error parsing regexp: {problem}: `{where}`")


def regexp_in_steps(source: str, program_max: int = PROGRAM_MAX) -> Steps[Regexp]:
    """Compiles an expression like Go's `regexp.Compile`. Raises `RegexpError`, also if it is too large."""
    if len(source) > EXPRESSION_CHARS_MAX:
        raise RegexpError("expression too large", source[:64])
    from proconsul.domain.regexps.engine import Regexp
    from proconsul.domain.regexps.syntax import Parser

    parser = Parser(source)
    tree = yield from parser.parse()
    yield
    regexp = Regexp(source, tree, parser.captures, program_max)
    yield
    return regexp


def compile_regexp(source: str) -> Regexp:
    """Does the same as `regexp_in_steps`, at once. This may take 40 ms, which is too long for an agent."""
    return run_to_completion(regexp_in_steps(source))


def matching(source: str, texts: Iterable[str], effort: Effort | None = None) -> set[str]:
    """Returns those of `texts` that contain a match, within the limits for filters of events and queries.

    Raises `RegexpError`, also if that takes too long. Several calls may share an `effort`.
    """
    return run_to_completion(matching_in_steps(source, texts, effort))


def matching_in_steps(
    source: str, texts: Iterable[str], effort: Effort | None = None
) -> Steps[set[str]]:
    """Does the same as `matching`, in steps."""
    effort = effort or Effort(SMALL_EFFORT_MAX)
    try:
        effort.spend(_COMPILING_UNITS * min(len(source), EXPRESSION_CHARS_MAX))
        regexp = yield from regexp_in_steps(source, SMALL_PROGRAM_MAX)
        effort.spend(_COMPILING_UNITS * max(len(regexp), regexp.visits))
        try:
            return (yield from regexp.matching(texts, effort))
        finally:
            regexp.forget()
    except TooCostlyError:
        raise RegexpError("expression takes too long", source) from None
