"""Checks that the units can run this installation and Envoy, before `setup` changes anything.

uv and pipx install into a home directory by default, which the sandbox of the units hides.
"""

import os
import pwd
import shutil
import stat
import sys
from pathlib import Path

import proconsul
from proconsul.host.texts import USER
from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal

_HIDDEN_DIRECTORIES = {
    "a home directory": ("/home/", "/root/", "/run/user/"),  # ProtectHome
    "a temporary directory": ("/tmp/", "/var/tmp/"),  # PrivateTmp
}
_UNIT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
_GUIDE = "docs/tutorials/install.md#from-a-git-url"


def check_installation(program: str) -> None:
    """Raises `CommandError` unless a unit can read the command at `program`, its Python and its code."""
    for path in (program, sys.executable, proconsul.__file__):
        if refusal := why_hidden(path) or why_private(path):
            raise CommandError(
                f"{refusal}. Install proconsul and its Python below /opt ({_GUIDE}), or use -dir"
            )


def check_envoy(found: str) -> None:
    """Raises `CommandError` unless a unit finds an Envoy too. `found` is the one that this process finds."""
    envoy = shutil.which("envoy", path=f"{_UNIT_PATH}:{os.path.dirname(sys.executable)}")
    if envoy is None:
        raise CommandError(f"{found} is not on systemd's PATH. Install Envoy in /usr/local/bin")
    if refusal := why_hidden(envoy) or why_private(envoy):
        raise CommandError(f"{refusal}. Install Envoy in /usr/local/bin")


def why_hidden(path: str) -> Refusal | None:
    """Returns a refusal if the sandbox hides this absolute path, or the target of its links."""
    for name in (path, os.path.realpath(path)):
        for kind, prefixes in _HIDDEN_DIRECTORIES.items():
            if name.startswith(prefixes):
                return Refusal(f"{name} is in {kind}, where the service cannot read it")
    return None


def why_private(path: str) -> Refusal | None:
    """Returns a refusal if the mode of a file, or of a directory above it, excludes the service's user."""
    target = Path(path).resolve()
    for part in filter(Path.exists, (*reversed(target.parents), target)):
        status = part.stat()
        needed = stat.S_IROTH if part == target else stat.S_IXOTH
        if not (status.st_mode & needed or _belongs_to_service(status)):
            mode = stat.S_IMODE(status.st_mode)
            return Refusal(f"{part} has the mode {mode:o}, so the service cannot read it")
    return None


def _belongs_to_service(status: os.stat_result) -> bool:
    try:
        user = pwd.getpwnam(USER)
    except KeyError:
        return False
    return status.st_uid == user.pw_uid or status.st_gid == user.pw_gid
