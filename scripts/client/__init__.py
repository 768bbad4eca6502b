"""Generates the methods and models of `proconsul.client` from the OpenAPI description: `make client`."""
