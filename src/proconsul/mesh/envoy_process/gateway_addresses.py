"""The addresses that `connect envoy -register` gives a gateway, and which of them the gateway binds.

Consul reads the list of interfaces. This tries to bind the addresses, so that all of 127.0.0.0/8 counts.
"""

import ipaddress
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from proconsul.config import sockaddr_functions
from proconsul.net.local_addresses import can_bind
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.defaults import GATEWAY_PORT


@dataclass(frozen=True, slots=True)
class AddressFlag:
    host: str = ""
    port: int = GATEWAY_PORT
    text: str = field(default="", compare=False)
    """The flag's value, which may be a template."""

    def refreshed(self) -> AddressFlag:
        """Evaluates a template again. Raises `CommandError`."""
        with error_prefix(f'Error evaluating "{self.text}"', ValueError):
            return parse_address(self.text) if "{{" in self.text else self

    def as_json(self) -> Mapping[str, Any]:
        return {"Address": self.host, "Port": self.port}


def parse_address(text: str) -> AddressFlag:
    """Parses `ip:port`, `[v6]:port`, an IP address (port 8443), `:port` or a go-sockaddr template.

    Raises ValueError with Consul's text.
    """
    expanded = sockaddr_functions.expand(text)
    try:
        return AddressFlag(str(ipaddress.ip_address(expanded.strip("[]"))), text=text)
    except ValueError:
        host, colon, port = expanded.rpartition(":")
    if not colon:
        raise ValueError(f'Error parsing address "{expanded}": not an IP address')
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        raise ValueError(f'Error parsing address "{expanded}": too many colons in address')
    if port and not (port.isdecimal() and 0 < int(port) < 65536):
        raise ValueError(f'Error parsing port "{port}"')
    return AddressFlag(host.strip("[]"), int(port) if port else GATEWAY_PORT, text)


def parse_named_address(text: str) -> tuple[str, AddressFlag]:
    """Parses `<name>=<ip>:<port>`. Raises ValueError."""
    name, equals, address = text.partition("=")
    if not equals:
        raise ValueError(f'Missing "=" in argument: {text}')
    return name, parse_address(address)


def bind_config(
    lan: AddressFlag, wan: AddressFlag, named: Sequence[tuple[str, AddressFlag]]
) -> Mapping[str, Any] | None:
    """Returns the `config` that says where a gateway listens. Raises `CommandError`."""
    if named:
        return {
            "envoy_gateway_no_default_bind": True,
            "envoy_gateway_bind_addresses": {name: address.as_json() for name, address in named},
        }
    if can_bind(lan.host) and can_bind(wan.host):
        return {
            "envoy_gateway_no_default_bind": True,
            "envoy_gateway_bind_tagged_addresses": True,
        }
    if lan.host and not can_bind(lan.host):
        raise CommandError(
            f'The LAN address "{lan.host}" will not be bindable. Either set a bindable address'
            " or override the bind addresses with -bind-address"
        )
    return None
