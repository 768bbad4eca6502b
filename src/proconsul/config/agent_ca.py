"""`agent_ca`: the servers sign the certificates of agents, which keep them in their data directories."""

from collections.abc import Callable
from copy import replace
from pathlib import Path

from msgspec import structs

from proconsul.config.merge import Merged
from proconsul.settings.agent import AgentConfig
from proconsul.settings.tls import Tls
from proconsul.util import defaults

TTL_S_MIN = 10.0
TTL_S_MAX = 365 * 24 * 3600.0
_FILES = ("ca_file", "ca_path", "cert_file", "key_file")
_VERIFICATIONS = ("verify_incoming_rpc", "verify_outgoing", "verify_server_hostname")


def with_files(tls: Tls, merged: Merged) -> Tls:
    """Returns `tls` with the managed files where it has none of its own."""
    if not merged.get("agent_ca.enabled"):
        return tls
    data_dir = Path(merged.get("data_dir", ""))
    if not (tls.cert_file or tls.key_file):
        both = str(data_dir / defaults.AGENT_CERT_FILE)
        tls = replace(tls, cert_file=both, key_file=both)
    return tls if tls.has_ca else replace(tls, ca_file=str(data_dir / defaults.AGENT_CA_FILE))


def between_agents(tls: Tls, merged: Merged) -> Tls:
    """Returns the settings of the server port. With a managed CA, everything there is verified."""
    if not merged.get("agent_ca.enabled"):
        return tls
    if merged.get("agent_ca.invitation"):  # the Helm chart always sets tls.defaults
        tls = structs.replace(tls, **dict.fromkeys(_FILES, ""))
    return structs.replace(with_files(tls, merged), **dict.fromkeys(_VERIFICATIONS, True))


def check(config: AgentConfig, merged: Merged, refuse: Callable[..., None]) -> None:
    """Refuses settings that cannot work, by calling `refuse(when, key, text, remedy)`."""
    is_invited = bool(config.agent_ca.invitation)
    refuse(
        is_invited and not (config.agent_ca.enabled and config.server), "agent_ca.invitation",
        "agent_ca.invitation needs agent_ca.enabled and server", "Set both, or enrol"
        " with: proconsul setup -join",
    )  # fmt: skip
    if not config.agent_ca.enabled:
        return
    refuse(
        not config.data_dir or config.dev_mode, "agent_ca.enabled",
        "agent_ca.enabled keeps the certificate in the data directory", "Set data_dir, and omit -dev",
    )  # fmt: skip
    refuse(
        not TTL_S_MIN <= config.agent_ca.cert_ttl_s <= TTL_S_MAX, "agent_ca.cert_ttl",
        "agent_ca.cert_ttl must be between 10s and 8760h", "Remove it to get 720h",
    )  # fmt: skip
    refuse(
        config.auto_encrypt.tls or config.auto_encrypt.allow_tls, "auto_encrypt",
        "auto_encrypt cannot be used with agent_ca.enabled: certificates of services would pass as agents",
        "Remove auto_encrypt, and add clients with: proconsul federation invite",
    )  # fmt: skip
    prefixes = ("", "tls.defaults.", "tls.internal_rpc.")
    for key in (
        prefix + name for prefix in (prefixes[-1:] if is_invited else prefixes) for name in _FILES
    ):
        refuse(
            bool(merged.get(key)), key, f"{key} cannot be used with agent_ca.enabled",
            "Remove one of them. Your own certificate for HTTPS belongs in tls.https",
        )  # fmt: skip
    switches = [prefix + name for prefix in prefixes for name in _VERIFICATIONS]
    for key in (*switches, "tls.internal_rpc.verify_incoming"):
        refuse(
            merged.get(key) is False, key,
            f"{key} cannot be turned off with agent_ca.enabled", "Remove it",
        )  # fmt: skip
