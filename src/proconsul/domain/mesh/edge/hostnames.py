"""Matches the hostnames of listeners, routes and certificates.

A pattern is a name, "*.suffix" or "*". Patterns and hosts are in lower case. Listeners and routes
follow the Kubernetes Gateway API.
"""

from collections.abc import Container, Iterator

from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener

ANY_HOST = "*"


def listener_pattern(listener: APIGatewayListener) -> str:
    """Returns the pattern of the hosts that a listener accepts."""
    return listener.hostname.lower() or ANY_HOST


def hostname_covers(pattern: str, hostname: str) -> bool:
    """Returns True if `pattern` accepts every host that `hostname` does. Both are in lower case.

    A wildcard stands for one or more labels: "*.a.test" covers "x.y.a.test", but not "a.test".
    """
    if pattern.startswith("*."):
        return hostname.endswith(pattern[1:])
    return pattern in (ANY_HOST, hostname)


def patterns_for(hostname: str) -> Iterator[str]:
    """Yields the patterns that cover a name or a wildcard, the most specific one first."""
    if hostname != ANY_HOST:
        yield hostname
    labels = hostname.removeprefix("*.").split(".")
    for start in range(1, len(labels) + 1):
        yield ".".join(("*", *labels[start:]))


def most_specific(patterns: Container[str], hostname: str) -> str:
    """Returns the narrowest of the patterns that covers a hostname, or `ANY_HOST` if none does."""
    return next((pattern for pattern in patterns_for(hostname) if pattern in patterns), ANY_HOST)


def certificate_covers(names: Container[str], host: str) -> bool:
    """Returns True if clients accept a certificate with these names for a host.

    Here a wildcard stands for exactly one label (RFC 9525, section 6.3).
    """
    return host in names or f"*.{host.partition('.')[2]}" in names
