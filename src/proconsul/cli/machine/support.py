"""The flag and the errors that these commands share."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from proconsul.client import ApiError
from proconsul.client.settings import DEFAULT_ADDRESS, ConnectionSettings
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, os_reason
from proconsul.util.defaults import CONFIG_DIRECTORY
from proconsul.util.errors import ProconsulError

DIR_FLAG = string_flag("dir", "The directory of a machine that was set up with -dir.")


def directory_of(parsed: Parsed) -> Path | None:
    """Returns the value of `DIR_FLAG`, or None for the service of the system."""
    return Path(parsed["dir"]).absolute() if parsed["dir"] else None


def addresses_own_machine(parsed: Parsed, settings: ConnectionSettings) -> bool:
    """Returns True if the command goes to an agent whose files from `setup` this user can read."""
    is_own_agent = settings.address == DEFAULT_ADDRESS and os.geteuid() == 0
    return bool(parsed["dir"]) or (is_own_agent and os.path.isdir(f"{CONFIG_DIRECTORY}/tokens"))


@contextmanager
def machine_errors(prefix: str) -> Iterator[None]:
    """Turns the errors of the agent and of its files into `CommandError`."""
    try:
        yield
    except ApiError as error:
        raise CommandError(
            f"{prefix}: {error}\nSee `proconsul status`, and repeat the command"
        ) from None
    except ProconsulError as error:
        raise CommandError(f"{prefix}: {error}") from None
    except OSError as error:
        path = f"{error.filename}: " if error.filename else ""
        raise CommandError(f"{prefix}: {path}{os_reason(error)}") from None
