"""The CA signs the hosts of an ingress gateway's entry for that gateway alone."""

import contextlib

import pytest

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.spiffe import LeafNameError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.leaf_request import LeafRequest, signing_request
from tests.support.authority_support import made_primary

HOSTS = ["DB.service.consul:443", "*.internal", "server.dc1.consul", "*.dc1.consul", "*.consul"]


@pytest.mark.deadline(20)
@pytest.mark.parametrize(
    ("service", "name", "is_signed"),
    [
        ("ingress", "db.service.consul", True),
        ("ingress", "*.internal", True),
        ("ingress", "api.service.consul", False),
        ("ingress", "server.dc1.consul", False),
        ("ingress", "*.dc1.consul", False),
        ("ingress", "*.consul", False),
        ("Ingress", "db.service.consul", False),
        ("web", "db.service.consul", False),
    ],
)
async def test_a_gateway_gets_its_hosts_unless_they_could_name_a_server(
    service: str, name: str, is_signed: bool
) -> None:
    listener = {"Port": 443, "Protocol": "http", "Services": [{"Name": "db", "Hosts": HOSTS}]}
    entries = (
        {"Kind": "service-defaults", "Name": "db", "Protocol": "http"},
        {
            "Kind": "ingress-gateway",
            "Name": "ingress",
            "TLS": {"Enabled": True},
            "Listeners": [listener],
        },
    )
    primary = await made_primary()
    for entry in entries:
        await primary.apply(
            MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", from_map(entry))
        )
    roots = await primary.roots(DCSpecificRequest())
    _, csr = signing_request(LeafRequest("dc1", service, dns_names=(name,)), roots.trust_domain)
    with contextlib.nullcontext() if is_signed else pytest.raises(LeafNameError):
        await primary.signer.check(csr)
