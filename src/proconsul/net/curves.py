"""Creates `SSLContext`s that use only some curves for their key exchange (`tls_ecdh_curves`).

Before Python 3.15, `ssl` can set only a single curve, and on Debian 12 not X25519. So the list goes to
OpenSSL itself. Its address for a new context comes from a callback of its public API (`ex_data`).
"""

from __future__ import annotations

import _ssl
import ctypes
import ssl
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache

from proconsul.util.errors import ConfigError

_OPENSSL_NAMES = {"P-256": "prime256v1", "P-384": "secp384r1", "P-521": "secp521r1"}
"""`set_ecdh_curve` needs these. Other curves have the same name as in Consul."""
_EX_INDEX_SSL_CTX = 1
_CTRL_SET_GROUPS_LIST = 92
_POINTER = ctypes.c_void_p
_OnCreation = ctypes.CFUNCTYPE(
    None, _POINTER, _POINTER, _POINTER, ctypes.c_int, ctypes.c_long, _POINTER
)


class _OpenSsl:
    """The library that `ssl` uses."""

    def __init__(self) -> None:
        """Raises OSError or AttributeError if this Python hides the library."""
        library = ctypes.CDLL(getattr(_ssl, "__file__", None))
        self._control = library.SSL_CTX_ctrl
        self._control.argtypes = (_POINTER, ctypes.c_int, ctypes.c_long, ctypes.c_char_p)
        self._control.restype = ctypes.c_long
        self._clear_errors = library.ERR_clear_error
        self._created = threading.local()
        self._callback = _OnCreation(self._remember)
        register = library.CRYPTO_get_ex_new_index
        register.argtypes = (ctypes.c_int, ctypes.c_long, _POINTER, _OnCreation, _POINTER, _POINTER)
        if register(_EX_INDEX_SSL_CTX, 0, None, self._callback, None, None) < 0:
            raise OSError("OpenSSL accepts no callback")
        # OpenSSL keeps only the callback's address, so the object must never be freed.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self))

    def _remember(self, address: int, *_details: object) -> None:
        self._created.address = address

    def restricted(self, create: Callable[[], ssl.SSLContext], names: str) -> ssl.SSLContext | None:
        """Returns a new context with this list of groups, or None if OpenSSL refuses the list."""
        self._created.address = None
        context = create()
        address = self._created.address
        if address and self._control(address, _CTRL_SET_GROUPS_LIST, 0, names.encode()) == 1:
            return context
        self._clear_errors()
        return None


@cache
def _openssl() -> _OpenSsl | None:
    with suppress(OSError, AttributeError):
        return _OpenSsl()
    return None


def _restricted(
    create: Callable[[], ssl.SSLContext], curves: Sequence[str]
) -> ssl.SSLContext | None:
    if library := _openssl():
        return library.restricted(create, ":".join(curves))
    context = create()
    with suppress(ValueError, ssl.SSLError):
        context.set_ecdh_curve(_OPENSSL_NAMES.get(curves[0], curves[0]))
        return context
    return None


@cache
def _is_available(curve: str) -> bool:
    return _restricted(lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), [curve]) is not None


def usable_curves(wanted: Sequence[str]) -> list[str]:
    """Returns those of these curves that a context gets, in their order.

    If Python hides OpenSSL, that is only one. It is P-256 if possible, which the most peers accept.
    """
    available = [curve for curve in wanted if _is_available(curve)]
    if len(available) > 1 and _openssl() is None:
        return ["P-256"] if "P-256" in available else available[:1]
    return available


def new_context(create: Callable[[], ssl.SSLContext], wanted: Sequence[str]) -> ssl.SSLContext:
    """Calls `create`, and limits the result to the usable ones of these curves. Raises `ConfigError`."""
    usable = usable_curves(wanted)
    if not usable or (context := _restricted(create, usable)) is None:
        raise ConfigError(f"tls_ecdh_curves: {ssl.OPENSSL_VERSION} cannot use {', '.join(wanted)}")
    return context
