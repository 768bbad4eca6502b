"""The flags that change the listener of `envoy_prometheus_bind_addr`: its path, its backend and TLS."""

from collections.abc import Mapping
from typing import Any

from proconsul.config.goflags import Parsed, string_flag
from proconsul.mesh.envoy_process.prometheus import PrometheusListener, transport_socket
from proconsul.util.command_errors import CommandError

PROMETHEUS_FLAGS = (
    string_flag(
        "prometheus-scrape-path", "Path of the metrics at envoy_prometheus_bind_addr.", "/metrics"
    ),
    string_flag(
        "prometheus-backend-port",
        "Port on the host of -admin-bind whose /stats/prometheus is served instead of Envoy's.",
    ),
    string_flag("prometheus-cert-file", "Certificate with which the metrics are served over TLS."),
    string_flag("prometheus-key-file", "Key of -prometheus-cert-file."),
    string_flag(
        "prometheus-ca-file", "File of the CA that verifies a scraper's certificate, if it has one."
    ),
    string_flag("prometheus-ca-path", "Like -prometheus-ca-file, but a directory of certificates."),
)


def parse_prometheus_flags(flags: Parsed) -> PrometheusListener:
    """Raises `CommandError`, which names the flag."""
    path = flags["prometheus-scrape-path"]
    port = flags["prometheus-backend-port"]
    if not path.startswith("/"):
        raise CommandError(f'-prometheus-scrape-path: "{path}" must begin with a slash')
    if port and not (port.isdecimal() and 0 < int(port) < 65536):
        raise CommandError(f'-prometheus-backend-port: "{port}" is not a port from 1 to 65535')
    return PrometheusListener(path, int(port or 0), _parse_tls(flags))


def _parse_tls(flags: Parsed) -> Mapping[str, Any] | None:
    certificate = flags["prometheus-cert-file"]
    key = flags["prometheus-key-file"]
    file = flags["prometheus-ca-file"]
    directory = flags["prometheus-ca-path"]
    needed = (certificate, key, file or directory)
    if not any(needed):
        return None
    if not all(needed):
        raise CommandError(
            "Must provide a CA (-prometheus-ca-file or -prometheus-ca-path) as well as"
            " -prometheus-cert-file and -prometheus-key-file to enable TLS for prometheus metrics"
        )
    return transport_socket(certificate, key, file, directory)
