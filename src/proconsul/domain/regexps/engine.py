"""Runs regular expressions. An expression is compiled to a small program (Thompson).

For `matching`, a DFA that is built on demand runs the program. For `groups`, a list of threads does.
Expressions that only search for a text need neither.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeAlias

from proconsul.domain.regexps.classes import Matcher
from proconsul.domain.regexps.regexps import RegexpError
from proconsul.domain.regexps.syntax import Alternate, Anchor, Capture, Char, Concat, Node, Repeat
from proconsul.util.steps import Effort, Steps

LEARNED_MAX = 40_000
"""The size limit of one expression's DFA, about half a megabyte. It is then built again."""
_STATE_SIZE, _TRANSITION_SIZE = 30, 5
_VISITS_PER_INSTRUCTION = 2
"""Limits the work of compiling. A part like `a{0}` adds no instruction, but may be repeated 1,000 times."""
PIECE_CHARS = 4096
"""How many characters `matching` reads without interruption."""
PLACE_UNITS = 4
"""The cost of a visited place, in units of `Effort`."""


class _Step(NamedTuple):
    """One instruction: read a character, check an anchor, record a position, branch, or match."""

    matcher: Matcher | None = None
    anchor: str = ""
    slot: int = -1
    next: tuple[int, ...] = ()
    """The places to continue at, the preferred first. An empty tuple is a match."""


class _State(dict[str, "_State"]):
    """A state of the DFA. It maps the next character to the following state, as far as that is known."""

    __slots__ = ("before", "ends", "places")

    def __init__(self, places: tuple[int, ...], before: str) -> None:
        super().__init__()
        self.places, self.before = places, before
        """The places of the threads, and the kind of the last character."""
        self.ends: bool | None = None
        """True if a text that ends here matches; None if that is not known yet."""


_Slots: TypeAlias = "tuple[int, int, _Slots] | None"
"""The slots that a thread has passed, the last first: (slot, position in the text, earlier slots)."""


class Regexp:
    """A compiled expression. `compile_regexp` creates it."""

    def __init__(self, source: str, tree: Node, captures: int, program_max: int) -> None:
        self.source, self.captures, self._program_max = source, captures, program_max
        self._program: list[_Step] = []
        self.visits = 0
        """How many parts were compiled, counting each repetition."""
        # The end is first, because each instruction refers to those after it.
        self._program.append(_Step())
        self._start = self._emit(Capture(tree, 0), 0)
        self._test = _plain_test(tree)
        """Tests simple expressions without the program; None for all others."""
        self._matched = _State((), "")
        self._states: dict[tuple[tuple[int, ...], str], _State] = {}
        self._first = _State((self._start,), "")
        self._learned = 0

    def __len__(self) -> int:
        """Returns the number of instructions."""
        return len(self._program)

    def matching(self, texts: Iterable[str], effort: Effort) -> Steps[set[str]]:
        """Returns those of `texts` that contain a match (`MatchString`)."""
        found: set[str] = set()
        # Searching for a text may compare all of it at each position.
        weight = 1 if self._test is None else 1 + len(self.source) // 32
        for text in texts:
            if self._test is not None:
                matches = self._test(text)
            elif len(text) <= PIECE_CHARS:
                matches = yield from self._matches((text,), effort)
            else:
                starts = range(0, len(text), PIECE_CHARS)
                pieces = (text[at : at + PIECE_CHARS] for at in starts)
                matches = yield from self._matches(pieces, effort)
            if matches:
                found.add(text)
            if effort.spend(2 + weight * len(text) // 16):
                yield
        return found

    def _matches(self, pieces: Iterable[str], effort: Effort) -> Steps[bool]:
        """Returns True if the text that consists of these pieces contains a match."""
        state, matched = self._first, self._matched
        for piece in pieces:
            for char in piece:
                following = state.get(char)
                if following is None:
                    following, cost = self._learn(state, char)
                    if effort.spend(cost):
                        yield
                state = following
                if state is matched:
                    return True
            if effort.spend(len(piece)):
                yield
        if state.ends is None:
            live, state.ends = self._closure(state.places, state.before, "")
            if effort.spend(len(live) * PLACE_UNITS):
                yield
        return state.ends

    def groups(self, text: str, effort: Effort) -> Steps[list[str] | None]:
        """Returns the leftmost match and its groups (`FindStringSubmatch`); None without a match."""
        threads: list[tuple[int, _Slots]] = []
        best: _Slots = None
        before = ""
        for at in range(len(text) + 1):
            char = text[at : at + 1]
            if best is None:
                threads.append((self._start, None))
            live, won, visited = self._follow(threads, before, char, at)
            if effort.spend(visited * PLACE_UNITS) or at % 8 == 7:  # keeping the groups costs more
                yield
            best = won or best
            threads = [
                (step.next[0], slots)
                for place, slots in live
                if (step := self._program[place]).matcher is not None
                and char
                and step.matcher(char)
            ]
            if not threads and best is not None:
                break
            before = char
        if best is None:
            return None
        return self._texts(text, best)

    def _texts(self, text: str, slots: _Slots) -> list[str]:
        """Returns the texts of the groups. If a group matched several times, the last one counts."""
        ends: dict[int, int] = {}
        while slots is not None:
            slot, at, slots = slots
            ends.setdefault(slot, at)
        groups = range(self.captures + 1)
        return [text[ends.get(2 * n, 0) : ends.get(2 * n + 1, 0)] for n in groups]

    # -- compiling

    def _add(self, step: _Step) -> int:
        if len(self._program) >= self._program_max:
            raise RegexpError("expression too large", self.source)
        self._program.append(step)
        return len(self._program) - 1

    def _emit(self, node: Node, then: int) -> int:
        """Adds instructions for `node` that continue at `then`. Returns the place of the first one."""
        self.visits += 1
        if self.visits > _VISITS_PER_INSTRUCTION * self._program_max:
            raise RegexpError("expression too large", self.source)
        match node:
            case Char(matches):
                return self._add(_Step(matcher=matches, next=(then,)))
            case Anchor(kind):
                return self._add(_Step(anchor=kind, next=(then,)))
            case Concat(parts):
                for part in reversed(parts):
                    then = self._emit(part, then)
                return then
            case Alternate(choices):
                # Every empty choice starts at `then`, and one branch to it is enough.
                starts = (self._emit(choice, then) for choice in choices)
                return self._add(_Step(next=tuple(dict.fromkeys(starts))))
            case Capture(of, number):
                inside = self._emit(of, self._add(_Step(slot=2 * number + 1, next=(then,))))
                return self._add(_Step(slot=2 * number, next=(inside,)))
            case Repeat():
                return self._emit_repeat(node, then)

    def _emit_repeat(self, node: Repeat, then: int) -> int:
        repeated, low, high, greedy = node.of, node.low, node.high, node.greedy
        if high is None:
            loop = self._add(_Step())
            inside = self._emit(repeated, loop)
            self._program[loop] = _Step(next=(inside, then) if greedy else (then, inside))
            # One more than required: `x+` is `x x*`, and an empty `x` cannot loop.
            then = loop
        else:
            end = then
            for _ in range(high - low):
                inside = self._emit(repeated, then)
                then = self._add(_Step(next=(inside, end) if greedy else (end, inside)))
        for _ in range(low):
            then = self._emit(repeated, then)
        return then

    # -- running

    def _learn(self, state: _State, char: str) -> tuple[_State, int]:
        """Returns the state after `state` and `char`, and the cost of computing it."""
        if self._learned > LEARNED_MAX:
            self.forget()
        live, matched = self._closure(state.places, state.before, char)
        cost = len(live) * PLACE_UNITS
        self._learned += _TRANSITION_SIZE
        if matched:
            state[char] = self._matched
            return self._matched, cost
        after = {
            step.next[0]
            for place in live
            if (step := self._program[place]).matcher is not None and step.matcher(char)
        }
        after.add(self._start)
        places, before = tuple(sorted(after)), _kind(char)
        following = self._states.get((places, before))
        if following is None:
            self._learned += _STATE_SIZE + len(places)
            following = self._states[places, before] = _State(places, before)
        state[char] = following
        return following, cost

    def forget(self) -> None:
        """Clears the DFA of `matching`. Texts in progress build it again."""
        for state in (self._first, *self._states.values()):
            state.clear()  # states refer to each other, so that only the garbage collector would free them
        self._states.clear()
        self._learned = 0

    def _closure(self, places: tuple[int, ...], before: str, after: str) -> tuple[set[int], bool]:
        """Returns all places that are reachable between two characters, and whether one is the end."""
        reached: set[int] = set()
        waiting = list(places)
        while waiting:
            place = waiting.pop()
            if place in reached:
                continue
            reached.add(place)
            step = self._program[place]
            if place == 0:
                return reached, True
            if step.matcher is None and (not step.anchor or _holds(step.anchor, before, after)):
                waiting.extend(step.next)
        return reached, False

    def _follow(
        self, threads: list[tuple[int, _Slots]], before: str, after: str, at: int
    ) -> tuple[list[tuple[int, _Slots]], _Slots, int]:
        """Returns the threads in order of preference, up to the first that matched.

        Also returns the slots of that thread, and the number of visited places.
        """
        reached: set[int] = set()
        live: list[tuple[int, _Slots]] = []
        waiting = threads[::-1]
        while waiting:
            place, slots = waiting.pop()
            if place in reached:
                continue
            reached.add(place)
            step = self._program[place]
            if place == 0:
                return live, slots, len(reached)
            if step.matcher is not None:
                live.append((place, slots))
                continue
            if step.anchor and not _holds(step.anchor, before, after):
                continue
            if step.slot >= 0:
                slots = (step.slot, at, slots)
            waiting.extend((next_, slots) for next_ in reversed(step.next))
        return live, None, len(reached)


def _plain_test(tree: Node) -> Callable[[str], bool] | None:
    """Returns a test for expressions like `text`, `^text`, `text$` and `^text$`; None for all others."""
    parts = list(tree.parts) if isinstance(tree, Concat) else [tree]
    starts = bool(parts) and parts[0] == Anchor("begin_text")
    ends = len(parts) > starts and parts[-1] == Anchor("end_text")
    letters = parts[starts : len(parts) - ends]
    text = "".join(part.literal for part in letters if isinstance(part, Char))
    if len(text) < len(letters):
        return None
    if starts and ends:
        return text.__eq__
    if starts:
        return lambda value: value.startswith(text)
    if ends:
        return lambda value: value.endswith(text)
    return lambda value: text in value


def _is_word(char: str) -> bool:
    return char.isascii() and (char.isalnum() or char == "_")


def _kind(char: str) -> str:
    """Returns the same character for all characters that anchors do not distinguish."""
    if char == "\n":
        return char
    return "w" if _is_word(char) else "."


def _holds(anchor: str, before: str, after: str) -> bool:
    """Returns True if an anchor matches between two characters. "" is the end of the text."""
    match anchor:
        case "begin_text":
            return not before
        case "end_text":
            return not after
        case "begin_line":
            return before in {"", "\n"}
        case "end_line":
            return after in {"", "\n"}
        case _:
            return (_is_word(before) != _is_word(after)) == (anchor == "word")
