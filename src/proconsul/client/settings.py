"""How to reach an agent. The environment variables are those of Consul's `api` package."""

import os
import socket
from typing import NamedTuple, TypedDict, Unpack, override

from proconsul.client.errors import SettingsError
from proconsul.runtime import text_file
from proconsul.util.defaults import HTTP_PORT
from proconsul.util.gobool import parse_bool
from proconsul.util.unsupported import PARTITIONS
lazy from proconsul.runtime.listeners import is_port_of, is_socket_of

DEFAULT_ADDRESS = f"127.0.0.1:{HTTP_PORT}"
TIMEOUT_S = 60.0


class ConnectionSettings(NamedTuple):
    """How to reach the agent, and the options of its requests."""

    address: str = DEFAULT_ADDRESS
    scheme: str = "http"
    """http, https or unix (then `address` is a path)."""
    token: str = ""
    ca_file: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    tls_server_name: str = ""
    verify: bool = True
    basic_auth: str = ""
    datacenter: str = ""
    stale: bool = False
    namespace: str = ""
    timeout_s: float | None = None
    """The limit for each operation on the socket. The wait of a blocking query is added to it."""
    listening_user: str = ""
    """The only local user who may get the token. Anybody can listen at the port while the agent is down."""
    keep_alive: bool = False
    """True if connections are reused. `read_settings` turns it on."""
    socket_tls: bool = False
    """True if a Unix socket carries TLS, which its address cannot say. CONSUL_HTTP_SSL sets it."""

    @property
    def uses_tls(self) -> bool:
        return self.socket_tls if self.scheme == "unix" else self.scheme == "https"

    def for_requests(self, changes: RequestSettings) -> ConnectionSettings:
        """Returns a copy with changes that need no other connection."""
        _check_given(changes, RequestSettings.__optional_keys__)
        return self._replace(**changes)

    def has_expected_listener(self, connected: socket.socket | None = None) -> bool:
        """Returns False if `listening_user` is set, and does not own the port or the connected socket."""
        if not self.listening_user:
            return True
        if self.scheme == "unix":
            return connected is None or is_socket_of(self.listening_user, connected)
        return is_port_of(self.listening_user, int(self.address.rpartition(":")[2]))

    @override
    def __repr__(self) -> str:
        """Leaves out the secrets."""
        return f"Settings({self.scheme}://{self.address})"


class RequestSettings(TypedDict, total=False):
    """The settings that may differ between the requests of one connection."""

    token: str
    datacenter: str
    stale: bool
    namespace: str
    timeout_s: float | None


class Overrides(RequestSettings, total=False):
    """The settings that a program can give in place of the environment's."""

    token_file: str
    ca_file: str
    ca_path: str
    client_cert: str
    client_key: str
    tls_server_name: str
    verify: bool
    basic_auth: str
    partition: str
    keep_alive: bool


def resolve_settings(
    address: str | ConnectionSettings | None, given: Overrides
) -> ConnectionSettings:
    """Returns the settings for the arguments of a client."""
    if not isinstance(address, ConnectionSettings):
        return read_settings(address, **given)
    if given:
        raise TypeError("give either a ConnectionSettings or single settings")
    return address


def read_settings(address: str | None = None, **given: Unpack[Overrides]) -> ConnectionSettings:
    """Returns the settings of the environment, overridden by the arguments. Raises `SettingsError`."""
    _check_given(given, Overrides.__optional_keys__)
    if (partition := given.get("partition", _variable("CONSUL_PARTITION"))) not in {"", "default"}:
        raise SettingsError(f'Invalid partition "{partition}": {PARTITIONS}')
    if address is None:
        address = _variable("PROCONSUL_HTTP_ADDR", "PROCONSUL", "CONSUL_HTTP_ADDR")
    scheme, address = _split_address(address or DEFAULT_ADDRESS)
    return ConnectionSettings(
        address=address,
        scheme=scheme,
        token=_read_token(given),
        ca_file=given.get("ca_file", _variable("CONSUL_CACERT")),
        ca_path=given.get("ca_path", _variable("CONSUL_CAPATH")),
        client_cert=given.get("client_cert", _variable("CONSUL_CLIENT_CERT")),
        client_key=given.get("client_key", _variable("CONSUL_CLIENT_KEY")),
        tls_server_name=given.get("tls_server_name", _variable("CONSUL_TLS_SERVER_NAME")),
        verify=given.get("verify", parse_bool(_variable("CONSUL_HTTP_SSL_VERIFY")) is not False),
        basic_auth=given.get("basic_auth", _variable("CONSUL_HTTP_AUTH")),
        datacenter=given.get("datacenter", ""),
        stale=given.get("stale", False),
        namespace=given.get("namespace") or _variable("CONSUL_NAMESPACE"),
        timeout_s=given.get("timeout_s", TIMEOUT_S),
        keep_alive=given.get("keep_alive", True),
        socket_tls=scheme == "unix" and bool(parse_bool(_variable("CONSUL_HTTP_SSL"))),
    )


def _check_given(given: RequestSettings, known: frozenset[str]) -> None:
    if unknown := given.keys() - known:
        raise TypeError(f"unknown setting {min(unknown)!r}: use one of {', '.join(sorted(known))}")
    for name, value in given.items():
        if value is None and name != "timeout_s":  # `verify=None` must not turn verification off
            raise TypeError(f"the setting {name!r} cannot be None: leave it out to get its default")


def _variable(*names: str) -> str:
    """Returns the value of the first of these environment variables that is not empty."""
    return next((os.environ[name] for name in names if os.environ.get(name)), "")


def _split_address(text: str) -> tuple[str, str]:
    """Returns the scheme and the rest. As in Consul, CONSUL_HTTP_SSL also overrides "http://"."""
    scheme, address = text.split("://", 1) if "://" in text else ("http", text)
    if scheme not in {"http", "https", "unix"}:
        raise SettingsError(f"Error connecting to Consul agent: Unknown protocol scheme: {scheme}")
    if scheme != "unix" and "@" in address.partition("/")[0]:
        raise SettingsError("The address contains a user: set CONSUL_HTTP_AUTH instead")
    if scheme == "http" and parse_bool(_variable("CONSUL_HTTP_SSL")):
        scheme = "https"
    return scheme, address if scheme == "unix" else address.rstrip("/")


def _read_token(given: Overrides) -> str:
    """Returns the token. Arguments come before the environment, and within each a file comes first."""
    path = given.get("token_file")
    if not path and "token" not in given:
        path = _variable("CONSUL_HTTP_TOKEN_FILE")
    if path:
        try:
            text = text_file.read_argument(path).strip()
        except OSError as error:
            raise SettingsError(
                f"Error connecting to Consul agent: Error loading token file {path}: {error.strerror}"
            ) from None
        if text:
            return text
    return given.get("token", _variable("CONSUL_HTTP_TOKEN"))
