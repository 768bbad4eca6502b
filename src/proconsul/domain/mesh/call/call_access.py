"""The three results of a decision. Commands load only this module of the package, which is large."""

from enum import StrEnum


class CallAccess(StrEnum):
    """The result of a decision."""

    ALLOWED = "allow"
    DENIED = "deny"
    DEPENDS = "depends"
    """Some HTTP requests are allowed, and others are denied."""
