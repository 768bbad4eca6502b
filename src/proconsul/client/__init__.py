"""A typed client for the HTTP API of proconsul and of Consul. docs/how-to/python.md is its guide.

    client = Client()  # reads CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and the like
    client.kv.put("web/colour", "blue")
    for instances in client.watch(calls.health.service("web", passing=True)):
        print([instance.service.port for instance in instances])

The names below and those in `proconsul.client.models` are public.
"""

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
lazy from proconsul.client.asynchronous import AsyncClient
lazy from proconsul.client.recipes.lock import HeldLock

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
