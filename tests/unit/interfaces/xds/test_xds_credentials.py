"""gRPC can crash if it replaces its TLS context during other handshakes."""

from __future__ import annotations

from unittest.mock import patch

from proconsul.interfaces.xds.server import _credentials


def test_grpc_gets_a_certificate_again_only_after_a_renewal() -> None:
    certificates = [(b"chain", b"key")]
    with patch("grpc.dynamic_ssl_server_credentials") as dynamic:
        _credentials(lambda: certificates[-1])
    first, before_handshake = dynamic.call_args.args
    assert first is not None
    assert before_handshake() is None
    certificates.append((b"renewed chain", b"key"))
    assert before_handshake() is not None
    assert before_handshake() is None
