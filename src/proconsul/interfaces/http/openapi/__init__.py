"""The OpenAPI 3.1 description of the HTTP API. An agent imports this package at the first request for it."""

from proconsul.interfaces.http.openapi.document import describe

__all__ = ["describe"]
