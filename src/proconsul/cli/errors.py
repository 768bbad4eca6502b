"""The errors that stop a command."""


class CommandError(Exception):
    """Ends a command with a text on standard error and exit status 1."""


class UsageError(CommandError):
    """An argument is missing or unexpected. The usage is shown in one line before the error."""
