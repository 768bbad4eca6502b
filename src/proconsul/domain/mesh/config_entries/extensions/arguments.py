"""The blocks that the arguments of several extensions have in common. The names are Consul's."""

from collections.abc import Iterator
from typing import NamedTuple, override

from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import API_GATEWAY, CONNECT_PROXY
from proconsul.domain.mesh.config_entries.extensions.scope import INBOUND, OUTBOUND
from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.util.goquote import go_quote

SECOND_NS = 1_000_000_000
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


class ArgumentBlock(GoStruct, frozen=True):
    """A block of arguments."""

    def problems(self) -> Iterator[str]:
        """Yields what is wrong with the block's own fields. `kinds` visits the blocks inside."""
        return iter(())


def choice_problems(name: str, value: str, *choices: str) -> Iterator[str]:
    """Yields a problem unless the value is one of the choices, among which "" makes it optional."""
    if value not in choices:
        yield f"{name} must be {' or '.join(filter(None, choices))}, and not {go_quote(value[:64])}"


def count_problems(name: str, value: int, least: int = 0) -> Iterator[str]:
    """Yields a problem unless the value is at least `least`, and fits 32 bits."""
    if not least <= value < 1 << 32:
        yield f"{name} must be between {least} and {(1 << 32) - 1}"


class ExtensionService(ArgumentBlock, frozen=True):
    """A service of the mesh. The decoder accepts the namespace and the partition `default`."""

    name: str = ""


class ExtensionTarget(ArgumentBlock, frozen=True):
    """A service of the mesh, or a port on the proxy's loopback."""

    service: ExtensionService = ExtensionService()
    uri: str = field(default="", name="URI")
    timeout_ns: int = SECOND_NS

    @property
    def address(self) -> tuple[str, int]:
        """The host and the port in `uri`. The port is 0 if there is none."""
        host, colon, port = self.uri.rpartition("://")[2].rpartition(":")
        has_port = colon and port.isdecimal() and len(port) <= 5
        return host.strip("[]") or "localhost", int(port) if has_port else 0

    @override
    def problems(self) -> Iterator[str]:
        host, port = self.address
        if bool(self.uri) == bool(self.service.name):
            yield "exactly one of Service.Name and URI must be set"
        elif self.uri and not (host in _LOOPBACK and 0 < port < 65536):
            yield "URI must be localhost, 127.0.0.1 or ::1 with a port: use Service for other hosts"
        if self.timeout_ns < SECOND_NS // 1000:
            yield 'Timeout must be a duration of at least 1ms, such as "2s"'


class ExtensionCallee(NamedTuple):
    """The server that an extension calls, with the protocol `http` or `grpc`."""

    target: ExtensionTarget
    protocol: str


class ExtensionHeader(ArgumentBlock, frozen=True):
    """A header of the requests to a target."""

    key: str = ""
    value: str = ""

    @override
    def problems(self) -> Iterator[str]:
        if not (HEADER_NAME.fullmatch(self.key) and self.value.isprintable()):
            yield "Key must be the name of a header, and Value must be printable"


class GrpcTarget(ArgumentBlock, frozen=True):
    """The block `GrpcService`."""

    target: ExtensionTarget = ExtensionTarget()
    authority: str = ""
    initial_metadata: list[ExtensionHeader] = field(default_factory=list)


class ExtensionBackoff(ArgumentBlock, frozen=True):
    """The pauses between attempts. Without a maximum, Envoy takes ten times the base."""

    base_interval_ns: int = SECOND_NS
    max_interval_ns: int = 0

    @override
    def problems(self) -> Iterator[str]:
        if not 0 < self.base_interval_ns <= (self.max_interval_ns or self.base_interval_ns):
            yield "BaseInterval must be positive, and at most MaxInterval"


class ExtensionRetries(ArgumentBlock, frozen=True):
    """The block `RetryPolicy`. 0 retries stand for Envoy's default."""

    retry_back_off: ExtensionBackoff = ExtensionBackoff()
    num_retries: int = 0

    @override
    def problems(self) -> Iterator[str]:
        return count_problems("NumRetries", self.num_retries)


class ExtensionArguments(ArgumentBlock, frozen=True):
    """The whole `Arguments` of an extension."""

    proxy_type: str = ""

    @property
    def callee(self) -> ExtensionCallee | None:
        """The server for which the proxy needs a cluster."""
        return None


class FilterArguments(ExtensionArguments, frozen=True):
    """The arguments of an extension that changes filter chains."""

    listener_type: str = ""

    @override
    def problems(self) -> Iterator[str]:
        yield from choice_problems("ProxyType", self.proxy_type, "", CONNECT_PROXY, API_GATEWAY)
        yield from choice_problems("ListenerType", self.listener_type, "", INBOUND, OUTBOUND)
