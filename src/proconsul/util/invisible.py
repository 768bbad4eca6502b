"""Finds the characters that a paste adds to a name, and that a reader cannot see."""

import re
from unicodedata import category

from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

_JOINERS = "\u200c\u200d\ufe00-\ufe0f"
"""Persian words and emoji need these after one of their characters."""
_BLANKS = "\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\uffa0\U000e0100-\U000e01ef"
"""They show nothing, although Unicode counts them as letters, marks or symbols."""
_JOINED = re.compile(f"(?<=[^\\x00-\\x7f])[{_JOINERS}]")
_UNSEEN = re.compile(f"[{_JOINERS}{_BLANKS}]")


def as_seen(name: str) -> str:
    """Returns the name without invisible characters, and without spaces at its ends.

    Other white space becomes a plain space, which may stay between two words.
    """
    if name.isascii() and name.isprintable():
        return name.strip()

    def seen(at: int, char: str) -> str:
        if char.isspace():
            return " "
        if _JOINED.match(name, at):
            return char
        # Unassigned characters stay, since they may be letters of a later version of Unicode.
        return "" if _UNSEEN.match(char) or category(char) in ("Cc", "Cf") else char

    return "".join(seen(at, char) for at, char in enumerate(name)).strip()


def hidden_characters(name: str) -> Refusal | None:
    """Refuses a name that differs from the one that a reader sees."""
    if (seen := as_seen(name)) == name:
        return None
    remedy = f"write {quoted_visibly(seen)}" if seen else "write a name"
    return Refusal(
        f"the name {quoted_visibly(name)} has a space at one end or an invisible character, so"
        f" the intention would match nothing: {remedy}"
    )


def quoted_visibly(name: str) -> str:
    """Returns the name in quotes, with escapes for its invisible characters."""
    return _UNSEEN.sub(lambda found: ascii(found[0])[1:-1], go_quote(name))
