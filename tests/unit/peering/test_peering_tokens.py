"""A token comes from the other cluster, so every value in it is checked."""

import json
from base64 import b64decode, b64encode
from typing import Any

import pytest

from proconsul.domain.errors import DomainError
from proconsul.domain.peering.token import decode_token, encode_token, name_problem

SECRET = "5ec4e700-0000-4000-8000-000000000002"
OF_CONSUL = {
    "CA": ["a root"],
    "ManualServerAddresses": None,
    "ServerAddresses": ["10.0.0.1:8503", "[2001:db8::1]:8503", "lb.example.com:443"],
    "ServerName": "server.dc1.peering.11111111-2222-3333-4444-555555555555.consul",
    "PeerID": "00000000-0000-4000-8000-000000000001",
    "EstablishmentSecret": SECRET,
    "Remote": {"Partition": "default", "Datacenter": "dc1", "Locality": None},
}


def token(**fields: Any) -> str:
    return b64encode(json.dumps(OF_CONSUL | fields, separators=(",", ":")).encode()).decode()


def test_a_token_has_the_bytes_of_consuls() -> None:
    assert b64decode(encode_token(decode_token(token()))) == b64decode(token())


def test_fields_of_later_versions_are_ignored() -> None:
    assert decode_token(token(Later={"a": 1})) == decode_token(token())


@pytest.mark.parametrize(
    "address",
    [
        "a", "a:", ":1", "a:0", "a:65536", "a:-1", "a:1\n", "a:١", "a b:1", "a..b:1", "::1:1", "[a.b]:1",
        "[fe80::1%eth0]:1", "ä:1", "a/b:1", "\x1b[2J:1", "a" * 64 + ":1",
    ],
)  # fmt: skip
@pytest.mark.parametrize("field", ["ServerAddresses", "ManualServerAddresses"])
def test_an_address_must_be_a_host_and_a_port(field: str, address: str) -> None:
    with pytest.raises(DomainError, match="is not a valid peering server address") as caught:
        decode_token(token(**{field: [address]}))
    assert str(caught.value).isprintable()


@pytest.mark.parametrize(
    "name",
    [
        "server.dc2.consul", "s1.server.dc2.consul", "web.default.dc1.internal.ours.consul", "*",
        "*.dc1.peering.a.consul", "server.default.peering.internal.ours.consul",
        "server.dc1.peering.OURS.consul", "server.dc1.peering.a.consul\n",
    ],
)  # fmt: skip
def test_a_server_name_cannot_match_another_route_of_our_gateways(name: str) -> None:
    with pytest.raises(DomainError, match="server name is not"):
        decode_token(token(ServerName=name))


@pytest.mark.parametrize(
    ("encoded", "error"),
    [
        ("!", "failed to decode token: illegal base64 data at input byte 0"),
        (b64encode(b'{"Later":' + b"[" * 90_000).decode(), "failed to decode token"),
        (token(Later="a" * 100_000), "more than 131072 characters"),
        (token(CA="a"), "failed to decode token"),
        (token(CA=None), "peering needs TLS"),
        (token(CA=["a"] * 65), "more than 64 CA certificates"),
        (token(ServerAddresses=[]), "server addresses value is empty"),
        (token(ServerAddresses=["a:1"] * 257), "at most 256 server addresses"),
        (token(ServerName=""), "server name value is empty"),
        (token(PeerID=""), "peer ID value is empty"),
        (token(PeerID="\x1b"), "peer ID is malformed"),
        (token(EstablishmentSecret=SECRET + "0"), "secret is malformed"),
        (token(Remote={"Datacenter": "<b>"}), "datacenter is malformed"),
        (token(Remote={"Partition": "a.b"}), "partition is malformed"),
        (token(Remote={"Locality": {"Zone": "\n"}}), "locality is malformed"),
    ],
    ids=lambda value: value[:40],
)
def test_a_malformed_token_is_refused_without_showing_its_secret(encoded: str, error: str) -> None:
    with pytest.raises(DomainError, match=error) as caught:
        decode_token(encoded)
    assert SECRET not in str(caught.value)


def test_the_name_of_a_peer_is_a_lower_case_dns_label() -> None:
    assert not any(map(name_problem, ["a", "1", "acme-2", "a" * 63]))
    assert all(map(name_problem, ["", "Acme", "-a", "a-", "a.b", "a_b", "a\n", "*", "a" * 64]))
