"""Go's regular expressions, on RE2, for filters, prepared queries, events and routes.

Clients choose the expressions, so Python's backtracking engine is not an option. RE2 has Go's syntax and
matches in linear time, but cannot be interrupted, and holds the GIL while it compiles. The worst case of each
call is therefore estimated first. Unlike a timeout, an estimate is the same on every server.
"""

import math
import re
from collections.abc import Iterable
from functools import lru_cache

lazy import re2

from proconsul.domain.errors import DomainError

SIZE_MAX = 4096
"""The limit for `Regexp.size`. Compiling takes up to about 3 microseconds per unit."""
MEMORY_BYTES_MAX = 192 * 1024
"""For one expression. It holds about 16,000 instructions, and 128 expressions are cached."""
SEARCH_COST_MAX = 1_500_000
"""The limit for `Regexp.cost` where callers need no permission: about 15 ms in the worst case."""
ENVOY_INSTRUCTIONS_MAX = 400_000
"""Envoy's RE2 has memory for at least this many instructions."""

_TOO_LARGE = "expression too large"
_GO_PROBLEMS = {
    "missing )": "missing closing )",
    "missing ]": "missing closing ]",
    "bad repetition operator": "invalid nested repetition operator",
    "no argument for repetition operator": "missing argument to repetition operator",
    "invalid repetition size": "invalid repeat count",
    "trailing \\": "trailing backslash at end of expression",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
    "pattern too large - compile failed": _TOO_LARGE,
}
# `re` compiles these patterns at their first use.
_SURROGATE = "[\ud800-\udfff]"
_REPEAT_COUNT = r"\{(?:[0-9]+,)?([0-9]{1,3}|1000),?\}"
_NOT_IN_GO = r"""(?sx)
    (\\C) | (\(\?<) | (\(\?P<[0-9A-Za-z_]*+[^\0-\x7f][^>]*>?)
    | (\{ (?=[0-9,]*[0-9]{10}) (?:0|[1-9][0-9]*) (?:,(?:0|[1-9][0-9]*)?)? \})
    | \\Q.*?(?:\\E|\Z) | \\. | \[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*+  # skips quotes, escapes and classes
"""
"""Its groups match what RE2 accepts but Consul refuses. All servers must agree about a query's template."""
_NOT_IN_GO_PROBLEMS = (
    "invalid escape sequence",
    "invalid perl operator",
    "invalid named capture",
    "invalid repeat count",
)


class RegexpError(DomainError):
    """The expression is invalid or too costly. The message is that of Go's `regexp.Compile`."""

    def __init__(self, problem: str, where: str) -> None:
        problem = _GO_PROBLEMS.get(problem, problem)
        super().__init__(f"error parsing regexp: {problem}: `{where}`")
        self.problem = problem
        self.may_be_valid = problem == _TOO_LARGE or where.lower().startswith("\\p{")
        """True if other programs may accept it, because of their limits or their version of Unicode."""


class Regexp:
    """A compiled expression. `compile_regexp` creates it. Check `cost` before each search."""

    def __init__(self, source: str, size_max: int, *, captures: bool) -> None:
        size = _estimate_size(source)
        if size > size_max:
            raise RegexpError(_TOO_LARGE, source[:64])
        _check_for_go(source)
        options = re2.Options()
        options.log_errors = False
        options.never_capture = not captures
        options.max_mem = MEMORY_BYTES_MAX * size_max // SIZE_MAX
        try:
            self._program = re2.compile(source, options)
        except re2.error as error:
            problem, _, where = error.args[0].decode(errors="replace").partition(": ")
            raise RegexpError(problem, source[:64] if "too large" in problem else where) from None
        instructions: int = self._program.programsize
        self.instructions = instructions
        self.size = max(size, instructions // 4)
        """A measure of the time that compiling took."""
        if not re.search(_REPEAT_COUNT, source):
            # Only a few instructions of a character class are active together.
            instructions = min(instructions, 8 * len(source))
        self._cost_per_byte: int = instructions * (1 + self._program.groups // 32)

    def cost(self, text: str) -> int:
        """Returns the worst case of searching `text`, in units of about 10 ns."""
        return 400 + self._cost_per_byte * len(text) * (1 if text.isascii() else 3)

    def matches(self, text: str) -> bool:
        """Returns True if `text` contains a match."""
        return self._program.search(_replace_invalid(text).encode()) is not None

    def groups(self, text: str) -> list[str] | None:
        """Returns the first match and its groups, or None. The expression must have `captures`."""
        if (found := self._program.search(_replace_invalid(text))) is None:
            return None
        return [text[slice(*found.span(group))] for group in range(self._program.groups + 1)]

    def select(self, texts: Iterable[str], cost_max: int = SEARCH_COST_MAX) -> set[str]:
        """Returns the strings that contain a match. Raises `RegexpError` if they cost too much together."""
        distinct = set[str]()
        for text in texts:
            cost_max -= 10 if text in distinct else self.cost(text)
            if cost_max < 0:
                raise RegexpError("expression takes too long", self._program.pattern)
            distinct.add(text)
        return set(filter(self.matches, distinct))


@lru_cache(maxsize=128)
def compile_regexp(source: str, size_max: int = SIZE_MAX, *, captures: bool = False) -> Regexp:
    """Compiles an expression like Go's `regexp.Compile`. Raises `RegexpError`, also if it is too large."""
    return Regexp(source, size_max, captures=captures)


def matches_whole(source: str, text: str) -> bool:
    """Returns True if the expression matches all of `text`, as in Envoy. Raises `RegexpError`."""
    return bool(compile_regexp(f"^(?:{source})$").select([text]))


def check_for_envoy(source: str) -> None:
    r"""Raises `RegexpError` unless Envoy can compile the expression, which we never run ourselves.

    `\pL{1,64}` is ordinary there, but would hold the GIL for 60 ms here. So its size is extrapolated.
    """
    try:
        compile_regexp(source)
    except RegexpError as error:
        if error.problem != _TOO_LARGE or _estimate_size(source) > SIZE_MAX:
            # The syntax is in doubt.
            raise
        counts = [max(int(count), 1) for count in re.findall(_REPEAT_COUNT, source)]
        may_nest = "){" in source or r"\E{" in source
        copies = math.prod(counts) if may_nest else max(counts, default=1)
        once = compile_regexp(re.sub(_REPEAT_COUNT, "{1}", source))
        if once.instructions * copies > ENVOY_INSTRUCTIONS_MAX:
            raise


def _estimate_size(source: str) -> int:
    """Weighs operators, repetitions and Unicode classes, which RE2 expands before it checks its memory."""
    size = len(source) // 4
    if size > SIZE_MAX:
        return size
    operators = len(re.sub(r"(?a)\w+", "", source))
    repetitions = sum(map(int, re.findall(_REPEAT_COUNT, source)))
    return size + 2 * (operators + repetitions) + 200 * source.lower().count("\\p")


def _check_for_go(source: str) -> None:
    if re.search(_SURROGATE, source):
        raise RegexpError("invalid UTF-8", _replace_invalid(source))
    for found in re.finditer(_NOT_IN_GO, source):
        if found.lastindex:
            raise RegexpError(_NOT_IN_GO_PROBLEMS[found.lastindex - 1], found[0])


def _replace_invalid(text: str) -> str:
    """Replaces surrogate escapes, because Go reads each byte that is not UTF-8 as U+FFFD."""
    return text if text.isascii() else re.sub(_SURROGATE, "\N{REPLACEMENT CHARACTER}", text)
