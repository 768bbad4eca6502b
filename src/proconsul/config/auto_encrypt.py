"""`auto_encrypt` and `connect.ca_config`: certificates that servers give to agents and services.

Follows `agent/config/builder.go`.
"""

import ipaddress
from collections.abc import Callable
from copy import replace

from proconsul.domain.mesh.ca import config as ca_config
from proconsul.domain.mesh.ca.vault_config import VAULT, parse_vault
from proconsul.settings.agent import AgentConfig
from proconsul.settings.enrolment import AutoEncryptSection


def build(given: AutoEncryptSection, warnings: list[str]) -> AutoEncryptSection:
    """Returns the section's settings. Invalid IP addresses are omitted with a warning."""
    addresses = []
    for text in given.ip_san:
        try:
            addresses.append(ipaddress.ip_address(text))
        except ValueError:
            warnings.append(f'Cannot parse ip "{text}" from AutoEncrypt.IPSAN')
    return replace(given, ip_san=tuple(addresses))


def check(config: AgentConfig, refuse: Callable[..., None]) -> None:
    """Refuses settings that cannot work, by calling `refuse(when, key, text, remedy)`."""
    auto = config.auto_encrypt
    refuse(
        config.server and auto.tls, "auto_encrypt.tls",
        "auto_encrypt.tls can only be used on a client.", "Remove it",
    )  # fmt: skip
    refuse(
        not config.server and auto.allow_tls, "auto_encrypt.allow_tls",
        "auto_encrypt.allow_tls can only be used on a server.", "Remove it",
    )  # fmt: skip
    if config.connect.ca_provider in ("consul", VAULT):
        try:
            ca_config.parse(config.connect.ca_config)
            if config.connect.ca_provider == VAULT:
                is_primary = config.datacenter == config.primary_datacenter
                parse_vault(config.connect.ca_config, needs_root=is_primary)
        except ca_config.CaConfigError as error:
            refuse(True, "connect.ca_config", str(error), "Correct it")


def warnings(config: AgentConfig) -> list[str]:
    """Returns warnings about settings that are allowed, but probably a mistake."""
    if not config.auto_encrypt.allow_tls:
        return []
    if not config.tls.has_certificate:
        return [
            "auto_encrypt.allow_tls has no effect: without its own certificate, this server accepts"
            " no requests over TLS. Set ca_file, cert_file and key_file"
        ]
    if not config.tls.verifies_incoming_rpc:
        return [
            "if auto_encrypt.allow_tls is turned on, either verify_incoming or "
            "verify_incoming_rpc should be enabled. It is necessary to turn it off during a "
            "migration to TLS, but it should definitely be turned on afterwards."
        ]
    return []
