"""The options of the listener at `envoy_prometheus_bind_addr`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from proconsul.net.trust import read_authorities


@dataclass(frozen=True, slots=True)
class PrometheusListener:
    path: str
    backend_port: int
    """0 for Envoy's admin server."""
    transport_socket: Mapping[str, Any] | None


def transport_socket(certificate: str, key: str, ca_file: str, ca_path: str) -> Mapping[str, Any]:
    """Returns the listener's TLS settings. Envoy reads the files, which may exist only in its container."""
    trusted = {"filename": ca_file}
    if not ca_file:
        bundles = read_authorities("", ca_path, ("", "-prometheus-ca-path"))
        trusted = {"inline_string": "".join(bundles)}
    pair = {"certificate_chain": {"filename": certificate}, "private_key": {"filename": key}}
    context = {
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
        "common_tls_context": {
            "tls_certificates": [pair],
            "validation_context": {"trusted_ca": trusted},
        },
    }
    return {"name": "envoy.transport_sockets.tls", "typed_config": context}
