"""Opens sessions of botocore for S3 and EC2. Import it on demand, because botocore is large. Calls block."""

from typing import Any

import botocore.session

from proconsul.net import trust


def open_session(key_id: str, secret_key: str, token: str, secrets: list[str]) -> Any:
    """Returns a session with these keys, or else with those that the AWS command line would find.

    That covers the environment, the credentials file, and the roles of pods, tasks and instances. The keys
    are added to `secrets`, which errors must hide. Raises botocore's errors.
    """
    secrets += [key_id, secret_key, token]
    session = botocore.session.get_session()
    if key_id and secret_key:
        session.set_credentials(key_id, secret_key, token or None)
    if credentials := session.get_credentials():
        secrets += filter(None, credentials.get_frozen_credentials()[:3])
    return session


def trusted_authorities(session: Any, ca_file: str = "", setting: str = "") -> str | bool:
    """Returns a client's `verify`: `ca_file`, AWS_CA_BUNDLE or the system's CAs. Raises `ConfigError`."""
    settings = (" or ".join(filter(None, (setting, "AWS_CA_BUNDLE"))), "")
    ca_file = ca_file or session.get_config_variable("ca_bundle")
    authorities = trust.read_authorities(ca_file, settings=settings) or trust.system_authorities()
    return trust.authorities_file(authorities) if authorities else True
