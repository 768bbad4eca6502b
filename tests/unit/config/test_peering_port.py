"""Where a server listens for cluster peers."""

from pathlib import Path

import pytest

from tests.support.certs import TestAuthority
from tests.unit.config.test_existing_files import agent

TLS = 'tls { grpc { cert_file = "CERT", key_file = "KEY" } }\n'


@pytest.mark.parametrize(
    ("text", "port", "own_listeners"),
    [
        ("", 8503, ["0.0.0.0"]),
        (
            'bind_addr = "10.0.0.5" ports { grpc = 8502 }',
            8503,
            ["10.0.0.5"],
        ),  # as `setup` writes it
        ("ports { grpc_tls = 9503 }", 9503, ["0.0.0.0"]),
        ('addresses { grpc_tls = "10.0.0.6 unix:///s" }', 8503, ["10.0.0.6"]),
        (TLS, 8503, ["10.0.0.5"]),  # the shared listener has 127.0.0.1
        (TLS + 'client_addr = "0.0.0.0"', 8503, []),
        (TLS + 'addresses { grpc_tls = "127.0.0.1" }', 8503, []),
        ("ports { grpc_tls = -1 }", 0, []),
        ("peering { enabled = false }", 0, []),
        ("connect { enabled = false }", 0, []),
        ("server = false", 0, []),
    ],
)
def test_peers_reach_the_advertised_address_unless_the_operator_says_otherwise(
    tmp_path: Path, text: str, port: int, own_listeners: list[str]
) -> None:
    files = TestAuthority(tmp_path).server("s1", "dc1")
    text = text.replace("CERT", files.certificate).replace("KEY", files.key)
    config, _ = agent("server = true", "-hcl", text)
    assert config.peering_port == port
    assert config.addresses.peering == tuple((host, port) for host in own_listeners)
