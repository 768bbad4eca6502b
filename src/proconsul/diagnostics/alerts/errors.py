"""The failures of a receiver. Their messages never contain a part of its URL."""

from proconsul.util.errors import ProconsulError


class DeliveryError(ProconsulError):
    """A receiver has not accepted a message, or is not known to have."""


class InvalidReceiverError(DeliveryError):
    """The URL of a receiver can never work."""


class UnconfirmedError(DeliveryError):
    """The receiver may have got the message, but has not said so."""
