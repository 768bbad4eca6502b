"""What Consul 1.9 to 1.22 added to services and checks is known in configuration files."""

import ipaddress

import pytest

from proconsul.config.load import load_config
from proconsul.config.sockaddr import Interface
from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.util.errors import ConfigError


def _loaded(text: str) -> tuple[ServiceDefinition, list[str]]:
    table = [Interface("eth0", ipaddress.ip_address("10.0.0.5"), True)]
    loaded = load_config(("-data-dir", "/x", "-hcl", text), interfaces=lambda: table)
    (body,) = loaded.config.service_definitions
    return decode_service_definition(dict(body)), list(loaded.warnings)


@pytest.mark.parametrize(
    ("ports", "port"),
    [
        ('ports = [{ name = "a" port = 1 }, { name = "b" port = 2 default = true }]', 2),
        ('ports = [{ name = "a" port = 1 }]', 1),
        ('port = 9 ports = [{ name = "a" port = 1 }]', 9),
    ],
)
def test_the_default_port_of_several_is_the_services(ports: str, port: int) -> None:
    definition, _ = _loaded(f'service {{ name = "web" {ports} }}')
    assert definition.service.port == port


def test_the_default_partition_and_namespace_are_nothing_special() -> None:
    _, warnings = _loaded('service { name = "web" partition = "default" namespace = "default" }')
    assert not any("no effect" in warning for warning in warnings)


def test_a_partition_of_ones_own_is_refused() -> None:
    with pytest.raises(ConfigError, match="Partitions are a Consul Enterprise"):
        _loaded('service { name = "web" partition = "team-a" }')
