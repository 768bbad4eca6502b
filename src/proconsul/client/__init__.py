"""A typed client for the HTTP API of proconsul and of Consul. docs/how-to/python.md is its guide.

    client = Client()  # reads CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and the like
    client.kv.put("web/colour", "blue")
    for instances in client.watch(calls.health.service("web", passing=True)):
        print([instance.service.port for instance in instances])

The names below and those in `proconsul.client.models` are public.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from proconsul.client.api import calls
from proconsul.client.call import ApiCall, ApiResponse
from proconsul.client.errors import (
    AgentAbsentError,
    ApiError,
    ClientClosedError,
    LockConflictError,
    LockLostError,
    LockTimeoutError,
    NoResponseError,
    SettingsError,
)
from proconsul.client.settings import ConnectionSettings
from proconsul.client.sync import Client

__all__ = [
    "AgentAbsentError",
    "ApiCall",
    "ApiError",
    "ApiResponse",
    "AsyncClient",
    "Client",
    "ClientClosedError",
    "ConnectionSettings",
    "HeldLock",
    "LockConflictError",
    "LockLostError",
    "LockTimeoutError",
    "NoResponseError",
    "SettingsError",
    "calls",
]

if TYPE_CHECKING:
    from proconsul.client.asynchronous import AsyncClient
    from proconsul.client.recipes.lock import HeldLock
else:

    def __getattr__(name: str) -> type:
        """Imports a class on first use. asyncio takes longer to load than most commands run."""
        modules = {"AsyncClient": "asynchronous", "HeldLock": "recipes.lock"}
        if name not in modules:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{modules[name]}"), name)
