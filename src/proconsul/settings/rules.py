"""Rules for the value of a single setting. The messages are Consul's where it has the same rule."""

import ipaddress
from collections.abc import Callable
from typing import Any

type Rule = Callable[[str, Any], Any]
"""Takes a key and its value, and returns the normalised value. Raises `InvalidValueError`."""


class InvalidValueError(ValueError):
    """A value breaks a rule. The arguments are the message and the remedy, and the caller adds the file."""


def require(is_valid: Callable[[Any], bool], message: str, remedy: str) -> Rule:
    """Returns a rule that refuses invalid values. `message` may contain `{key}` and `{value}`."""

    def check(key: str, value: Any) -> Any:
        if not is_valid(value):
            raise InvalidValueError(message.format(key=key, value=value), remedy)
        return value

    return check


def one_of(choices: tuple[Any, ...], message: str, remedy: str) -> Rule:
    """Returns a rule that accepts only these choices."""
    return require(lambda value: value in choices, message, remedy)


def between(low: float, high: float, message: str, remedy: str) -> Rule:
    """Returns a rule that accepts values from `low` to `high`, inclusive."""
    return require(lambda value: low <= value <= high, message, remedy)


def at_least(low: float, message: str, remedy: str) -> Rule:
    """Returns a rule that accepts `low` and greater values."""
    return require(lambda value: value >= low, message, remedy)


def positive(remedy: str, message: str = "{key} must be positive") -> Rule:
    return require(lambda value: value > 0, message, remedy)


def not_negative(remedy: str) -> Rule:
    return at_least(0, "{key} cannot be {value}. Must be greater than or equal to zero", remedy)


POSITIVE = positive("Remove it")
NOT_NEGATIVE = not_negative("Correct it")


def lower_case(_key: str, value: str) -> str:
    return value.lower()


def cidrs(key: str, values: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the networks without their host bits."""
    networks = []
    for value in values:
        try:
            networks.append(str(ipaddress.ip_network(value.strip(), strict=False)))
        except ValueError:
            message = f"{key.rpartition('.')[2]}: invalid cidr: {value}"
            raise InvalidValueError(message, 'Write it as "192.168.1.0/24"') from None
    return tuple(networks)


def is_zero(value: object) -> bool:
    """True for Go's zero values, such as 0 and ""."""
    return not value


def is_not_positive(value: float) -> bool:
    return value <= 0
