"""Limits the key exchange of an `SSLContext` to some curves (`tls_ecdh_curves`)."""

import ssl
from collections.abc import Sequence
from functools import cache

from proconsul.util.errors import ConfigError


@cache
def _is_available(curve: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_groups(curve)
    except ssl.SSLError:
        return False
    return True


def usable_curves(wanted: Sequence[str]) -> list[str]:
    """Returns those of these curves that our OpenSSL has, in their order."""
    return [curve for curve in wanted if _is_available(curve)]


def limit_curves(context: ssl.SSLContext, wanted: Sequence[str]) -> None:
    """Allows only the usable ones of these curves. Raises `ConfigError` if there is none."""
    if not (usable := usable_curves(wanted)):
        raise ConfigError(f"tls_ecdh_curves: {ssl.OPENSSL_VERSION} cannot use {', '.join(wanted)}")
    context.set_groups(":".join(usable))
