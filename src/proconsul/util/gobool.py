"""Booleans as Go's `strconv` spells them."""


def parse_bool(text: str) -> bool | None:
    """Returns the result of Go's ParseBool, or None for its errors."""
    if text in {"1", "t", "T", "TRUE", "true", "True"}:
        return True
    if text in {"0", "f", "F", "FALSE", "false", "False"}:
        return False
    return None
