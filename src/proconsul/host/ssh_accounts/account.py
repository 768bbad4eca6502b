"""What this machine stores about a person's SSH account, and the requests that the account takes.

    /var/lib/proconsul-people/USER    her home directory, in which only root can write
        account.json                  `SshAccount`
        authorized_keys               missing while the account is closed
        private/token                 only her user can open this directory

Each person has a Unix user of her own, because that is how her forwarded port recognises her.
"""

import re
from pathlib import Path
from typing import NamedTuple

import msgspec

from proconsul.util.command_errors import CommandError, file_errors

HOMES = Path("/var/lib/proconsul-people")
USER_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")
LOOPBACK = "127.0.0.1"
LOGIN = "login"
FORWARD = "forward"
DIAL = "dial"
_TARGET = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,254}"
_RECORD = "account.json"


class SshAccount(msgspec.Struct, frozen=True):
    """A person's account. It has no secret."""

    user: str
    person: str
    identity: str
    """The name as which she dials."""
    port: int
    """Her port on loopback. No port is given out twice, and she gets a new one whenever a key of hers
    is withdrawn. An SSH connection keeps the port of its login, so that tells its keys from later ones."""
    agent: str
    """The address of this machine's HTTP API."""
    auth_method: str = ""
    """If set, she gets her token by signing in there."""
    former_ports: tuple[int, ...] = ()
    """Connections that are still open may reach these, so nobody may listen there."""

    @property
    def home(self) -> Path:
        return HOMES / self.user

    @property
    def record_file(self) -> Path:
        return self.home / _RECORD

    @property
    def keys_file(self) -> Path:
        return self.home / "authorized_keys"

    @property
    def token_file(self) -> Path:
        return self.home / "private" / "token"

    def usage(self) -> str:
        """Returns the commands for her laptop."""
        hub = f"{self.user}@HUB"
        port = f"{LOOPBACK}:{self.port}"
        lines = [
            f'ssh -o ProxyCommand="ssh {hub} ssh.SITE" SITE',
            f"ssh -L 5020:{port} {hub} {FORWARD} SERVICE.SITE",
        ]
        if self.auth_method:
            lines.insert(0, f"ssh -L 8550:{port} {hub} {LOGIN}")
        return "\n".join(f"    {line}" for line in lines)


def read_account(user: str) -> SshAccount:
    """Returns the account of this Unix user. Raises `CommandError`."""
    path = HOMES / user / _RECORD
    with file_errors("Cannot read the SSH account", path):
        content = path.read_bytes()
    try:
        return msgspec.json.decode(content, type=SshAccount)
    except msgspec.DecodeError as error:
        raise CommandError(f"{path} is damaged: {error}") from None


def all_accounts() -> list[SshAccount]:
    """Returns the accounts of this machine, including closed ones. Raises `CommandError`."""
    return [read_account(path.parent.name) for path in sorted(HOMES.glob(f"*/{_RECORD}"))]


class SshRequest(NamedTuple):
    """`action` is `LOGIN`, `FORWARD` or `DIAL`."""

    action: str
    target: str = ""


def parse_request(text: str) -> SshRequest | None:
    """Returns None for anything but the three forms. No target can look like a flag or a path."""
    if text == LOGIN:
        return SshRequest(LOGIN)
    if found := re.fullmatch(f"{FORWARD} ({_TARGET})", text):
        return SshRequest(FORWARD, found[1])
    return SshRequest(DIAL, text) if text != FORWARD and re.fullmatch(_TARGET, text) else None
