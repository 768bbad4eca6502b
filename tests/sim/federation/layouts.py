"""The federations from which the scenarios of several files start. Each is built once per process."""

import pytest

from tests.support.simulation.federation import Federation

starts_from = pytest.mark.starts_from.with_args


def one_server(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server")


def server_and_client(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", c1="client")


def three_servers(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", s2="server", s3="server")


def three_servers_and_client(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", s2="server", s3="server", c1="client")


def only_primary(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")


def two_datacenters(federation: Federation) -> None:
    only_primary(federation)
    federation.add_datacenter("dc2", t1="server,gateway")


def client_in_secondary(federation: Federation) -> None:
    only_primary(federation)
    federation.add_datacenter("dc2", t1="server,gateway", c2="client")


def clients_in_both(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    federation.add_datacenter("dc2", t1="server,gateway", c2="client")


def hub_and_branch(federation: Federation) -> None:
    """The primary dc1, which relays, and the branch dc2. Each is one machine."""
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_branch("dc2", t1="server,gateway")


def outbound_sites(federation: Federation) -> None:
    """The primary dc1 relays for two sites behind NAT: the full member dc2, and the branch dc3."""
    only_primary(federation)
    federation.add_outbound_only("dc2", t1="server,gateway")
    federation.add_outbound_only("dc3", "-branch", u1="server,gateway")


def member_and_branch(federation: Federation) -> None:
    """The primary dc1 with a client, the full member dc2, and the branch dc3."""
    federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.add_branch("dc3", u1="server,gateway")
