"""The three results of a decision. They have their own module, so that commands need not load the model."""

from enum import StrEnum


class CallAccess(StrEnum):
    """The result of a decision."""

    ALLOWED = "allow"
    DENIED = "deny"
    DEPENDS = "depends"
    """Some HTTP requests are allowed, and others are denied."""
