"""A client for the HTTP API of proconsul and of Consul."""

from proconsul.client.errors import AgentAbsentError, ApiError
from proconsul.client.settings import ConnectionSettings
from proconsul.client.sync import Client

__all__ = ["AgentAbsentError", "ApiError", "Client", "ConnectionSettings"]
