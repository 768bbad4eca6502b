"""`services publish` matches an operator's listener as the gateway does."""

import pytest

from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayTLSConfiguration,
)
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.publishing.listeners import check_listener
from proconsul.util.command_errors import CommandError


def test_the_case_of_a_listeners_hostname_does_not_matter() -> None:
    tls = APIGatewayTLSConfiguration([ResourceReference("inline-certificate", "shop")])
    listener = APIGatewayListener(name="https", hostname="*.Example.com", protocol="http", tls=tls)
    gateway = APIGatewayConfigEntry(name="edge", listeners=[listener])
    check_listener(gateway, ["shop.example.com"])
    with pytest.raises(CommandError, match="for this host"):
        check_listener(gateway, ["shop.example.org"])
