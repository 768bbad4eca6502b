"""Logins of workloads, with an auth method whose key the test holds."""

from collections.abc import Callable

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.issuer_support import public_pem
from tests.support.simulation.machine import Machine


def login_method(server: Machine, locality: str) -> Callable[[], str]:
    """Creates the auth method `ci`. Returns a function that logs in, and returns the secret."""
    key = ec.generate_private_key(ec.SECP256R1())
    config = {"JWTValidationPubKeys": [public_pem(key)], "JWTSupportedAlgs": ["ES256"]}
    method = {"Name": "ci", "Type": "jwt", "TokenLocality": locality, "Config": config}
    server.put("/v1/acl/auth-method", method)
    server.put(
        "/v1/acl/binding-rule", {"AuthMethod": "ci", "BindType": "service", "BindName": "web"}
    )
    bearer = jwt.encode({"sub": "job", "nbf": 1, "exp": 2**32}, jwt.Key.load(key, "ES256"))
    request = {"AuthMethod": "ci", "BearerToken": bearer}
    return lambda: str(server.http("POST", "/v1/acl/login", request).json()["SecretID"])
