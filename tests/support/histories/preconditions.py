"""Lets a step say that it cannot be attempted, which is neither a failure nor a refusal."""


class Impossible(Exception):
    """A step cannot be attempted, as when its machine is gone. The product was not asked."""


def precondition(condition: object, reason: str) -> None:
    if not condition:
        raise Impossible(reason)
