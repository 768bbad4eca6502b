"""Creates the symmetric keys that encrypt gossip."""

import base64
import secrets


def new_gossip_key() -> str:
    """Returns a random key for AES-256, in base64."""
    return base64.b64encode(secrets.token_bytes(32)).decode()
