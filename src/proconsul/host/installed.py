"""What root can read on a machine that is set up, and clients for its agent with the machine's tokens."""

import os
from dataclasses import dataclass
from pathlib import Path

from proconsul.agent.tokens import AgentTokenKind, AgentTokens
from proconsul.client import AgentAbsentError, Client, ConnectionSettings
from proconsul.client.settings import read_settings
from proconsul.config.load import load_config
from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.stamp import Stamp
from proconsul.host.texts import config_directory
from proconsul.settings.agent import AgentConfig
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE

TIMEOUT_S = 30.0


def lacks_setup() -> bool:
    """Returns True if the system's service was never set up, and False if this user cannot tell."""
    try:
        (config_directory(None) / texts.AGENT_FILE).stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def checked_folder(directory: Path | None) -> Path:
    """Returns the directory of the configuration, if it is safe to read. Raises `CommandError`, `OSError`."""
    folder = config_directory(directory)
    if directory is None and os.geteuid():
        raise CommandError(
            f"Only root can read {folder}: use sudo, or pass the same -dir as to `setup`"
        )
    if not (folder / texts.AGENT_FILE).exists():
        raise CommandError(
            f"{folder} has no agent: first run `proconsul setup`, or pass the same -dir"
        )
    host.check_directories(folder, directory)
    return folder


@dataclass(frozen=True, slots=True, repr=False)
class Installed:
    directory: Path | None
    """The value of `-dir`, or None for the service of the system."""
    config: AgentConfig
    stamp: Stamp | None
    """None if the files were made elsewhere, as with your own CA."""

    @classmethod
    def load(cls, directory: Path | None, *names: str) -> Installed:
        """Reads all files, or only the named ones. Raises `CommandError`, `ConfigError`, `OSError`."""
        folder = checked_folder(directory)
        flags = [f"-config-file={folder / name}" for name in names if (folder / name).exists()]
        if not flags:
            flags = [f"-config-dir={folder}"]
        return cls(directory, load_config(flags, to_run_here=False).config, Stamp.read(folder))

    @property
    def folder(self) -> Path:
        """The directory of the configuration."""
        return config_directory(self.directory)

    @property
    def name(self) -> str:
        return f"{self.config.datacenter}/{self.config.node_name}"

    @property
    def has_units(self) -> bool:
        return self.directory is None and host.runs_systemd()

    def lacks_sockets(self) -> bool:
        """Returns True if the files are from a version whose Envoys reached the agent by TCP."""
        return not self.config.unix_sockets.directory

    def command(self, arguments: str) -> str:
        """Returns a command for this machine, as messages quote it."""
        return f"`proconsul {arguments}{f' -dir {self.directory}' if self.directory else ''}`"

    def is_in_branch(self) -> bool:
        """Returns True if the machine's tokens are local, as only a branch's are. False if unknown."""
        if self.stamp is None:
            return False
        try:
            return self.agent(AgentTokenKind.DNS).acl.own_token().local
        except CommandError:
            return False

    def operator_token(self) -> str:
        """Returns the token of the environment, or else the machine's management token, or ""."""
        return read_settings().token or host.read(self.folder / MANAGEMENT_TOKEN_FILE).strip()

    def agent(self, kind: AgentTokenKind, timeout_s: float = TIMEOUT_S) -> Client:
        """Returns a client with one of the agent's own tokens. Raises like `client`."""
        return self.client(self.token(kind), timeout_s)

    def token(self, kind: AgentTokenKind) -> str:
        """Returns one of the agent's own tokens, or ""."""
        with host.as_owner(self.directory):
            persisted = AgentTokens(Path(self.config.data_dir)).read()
        return persisted.get(kind) or str(getattr(self.config.acl.tokens, kind.value))

    def client(self, token: str, timeout_s: float = TIMEOUT_S) -> Client:
        """Returns a client that gives the token to no other user's program. Raises `AgentAbsentError`."""
        if not (self.config.addresses.http or self.config.unix_sockets.directory):
            raise AgentAbsentError("this command needs ports.http, which is disabled")
        scheme, _, address = sockets.http_url(self.config).partition("://")
        user = texts.USER if self.has_units else ""
        return Client(
            ConnectionSettings(address, scheme, token, timeout_s=timeout_s, listening_user=user)
        )
