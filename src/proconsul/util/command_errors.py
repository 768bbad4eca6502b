"""The errors that stop a command."""

from collections.abc import Iterator
from contextlib import contextmanager


class CommandError(Exception):
    """Ends a command with a text on standard error and exit status 1."""


class UsageError(CommandError):
    """An argument is missing or unexpected. The usage is shown in one line before the error."""


@contextmanager
def error_prefix(prefix: str, *caught: type[Exception]) -> Iterator[None]:
    """Raises `CommandError("prefix: error")` for the `caught` errors, which default to `CommandError`."""
    caught = caught or (CommandError,)
    try:
        yield
    except caught as error:
        raise CommandError(f"{prefix}: {error}") from error


@contextmanager
def file_errors(prefix: str, path: object) -> Iterator[None]:
    """Turns an `OSError` into a `CommandError` with Go's message for a file that cannot be opened."""
    try:
        yield
    except OSError as error:
        raise CommandError(f"{prefix}: open {path}: {os_reason(error)}") from None


def os_reason(error: OSError) -> str:
    """Returns the system's message with a small first letter, as Go prints it."""
    reason = error.strerror or str(error)
    return reason[:1].lower() + reason[1:]
