"""The section `auto_config`, and the settings that a client has received through it.

The client keeps them in its data directory. If it has only Consul's `auto-config.json`, it takes the settings
and the token from there, so a migration needs no new JWT.
"""

import json
import os
from collections.abc import Callable
from copy import replace
from functools import reduce
from pathlib import Path
from typing import Any

from proconsul.config.merge import Merged
from proconsul.config.sources import ConfigSource, parse_text
from proconsul.domain.acl.claims import JwtConfig, MappedClaims
from proconsul.domain.enrolment.auto_config import IntroRules
from proconsul.runtime import regular_file
from proconsul.settings.agent import AgentConfig
from proconsul.settings.enrolment import AutoConfigSection
from proconsul.util.errors import ConfigError, ProconsulError
lazy from proconsul.domain.filters.cache import compile_filter

FILE = "auto-config-settings.json"
_CONSUL_FILE = "auto-config.json"
_CONSUL_PATHS = {
    "primary_datacenter": "PrimaryDatacenter",
    "retry_join": "Gossip.RetryJoinLAN",
    "encrypt": "Gossip.Encryption.Key",
    "encrypt_verify_incoming": "Gossip.Encryption.VerifyIncoming",
    "encrypt_verify_outgoing": "Gossip.Encryption.VerifyOutgoing",
    "verify_server_hostname": "TLS.VerifyServerHostname",
    "tls_min_version": "TLS.MinVersion",
    "acl.enabled": "ACL.Enabled",
    "acl.policy_ttl": "ACL.PolicyTTL",
    "acl.role_ttl": "ACL.RoleTTL",
    "acl.token_ttl": "ACL.TokenTTL",
    "acl.down_policy": "ACL.DownPolicy",
    "acl.default_policy": "ACL.DefaultPolicy",
    "acl.enable_key_list_policy": "ACL.EnableKeyListPolicy",
    "acl.tokens.agent": "ACL.Tokens.Agent",
}
_CLIENT = "auto_config.enabled"
_SERVER = "auto_config.authorization.enabled"
_STATIC = "auto_config.authorization.static"


def received(data_dir: str) -> ConfigSource:
    """Returns the settings from the servers, which are empty at first. Raises `ConfigError`."""
    path = Path(data_dir, FILE)
    try:
        if not os.path.exists(path):
            path = Path(data_dir, _CONSUL_FILE)
            return parse_text(_from_consul(regular_file.read(path)), "json", str(path))
        return parse_text(regular_file.read(path).decode(), "json", str(path))
    except FileNotFoundError:
        return ConfigSource(str(path), {})
    except (OSError, ValueError, AttributeError) as error:
        raise ConfigError(f"cannot read {path}: {error}") from None


def _from_consul(response: bytes) -> str:
    """Converts the response that Consul's client has saved to the JSON of a configuration file."""
    config = json.loads(response).get("Config")
    tree: dict[str, Any] = {}
    for key, path in _CONSUL_PATHS.items():
        value = reduce(lambda parent, name: (parent or {}).get(name), path.split("."), config)
        if value not in (None, ""):
            *sections, last = key.split(".")
            reduce(lambda parent, name: parent.setdefault(name, {}), sections, tree)[last] = value
    return json.dumps(tree)


def received_token(data_dir: str) -> str:
    """Returns the agent token from the servers, or "". Raises `ConfigError`."""
    return str(received(data_dir).tree.get("acl", {}).get("tokens", {}).get("agent", ""))


def implied_sources(merged: Merged) -> list[ConfigSource]:
    """Returns the sources that rank between the defaults and the operator's own settings."""
    if merged.get(_SERVER) or not merged.get(_CLIENT):
        return []
    names = {key: merged.get(f"auto_config.{key}s", []) for key in ("dns_san", "ip_san")}
    certificate = ConfigSource(_CLIENT, {"auto_encrypt": {"tls": True, **names}})
    return [certificate, received(merged.get("data_dir", ""))]


def build(given: AutoConfigSection, merged: Merged) -> AutoConfigSection:
    """Adds the token in the environment, and the rules of a server. Raises SettingError."""
    token = os.environ.get("CONSUL_INTRO_TOKEN") or given.intro_token
    return replace(given, intro_token=token, rules=_rules(merged) if merged.get(_SERVER) else None)


def _rules(merged: Merged) -> IntroRules:
    static = dict(merged.get(_STATIC, {}))
    if not static.pop("allow_reuse", True):
        key = f"{_STATIC}.allow_reuse"
        text = f"{key} = false cannot be enforced: a JWT works until it expires"
        raise merged.error(key, text, "Remove it, and issue short-lived JWTs")
    assertions = tuple(static.pop("claim_assertions", ()))
    for key in ("expiration_leeway", "not_before_leeway", "clock_skew_leeway"):
        static[f"{key}_ns"] = int(static.pop(key, 0) * 1e9)
    rules = IntroRules(JwtConfig(**static), assertions)
    try:
        rules.jwt.validate()
        for assertion in rules.assertions_for("node"):
            compile_filter(assertion, MappedClaims)
    except ProconsulError as error:
        raise merged.error(_STATIC, f"{_STATIC} is invalid: {error}", "Correct it") from None
    return rules


def check(config: AgentConfig, refuse: Callable[..., None]) -> None:
    """Refuses settings that cannot work, by calling `refuse(when, key, text, remedy)`."""
    auto = config.auto_config
    acl = config.acl
    tls = config.tls
    own_ca = {"your own CA files in place of agent_ca": not config.agent_ca.enabled}
    of_client = {
        "server = false": not config.server,
        "a data_dir": config.data_dir,
        "ca_file and verify_outgoing": tls.verify_outgoing and (tls.ca_file or tls.ca_path),
        "intro_token, intro_token_file or CONSUL_INTRO_TOKEN": auto.intro_token
        or auto.intro_token_file,
        "server_addresses": auto.server_addresses,
    }
    of_server = {
        "server = true": config.server,
        "cert_file and key_file": tls.has_certificate,
        "connect.enabled": config.connect.enabled,
        "acl.enabled, or auto_encrypt.allow_tls": acl.enabled or config.auto_encrypt.allow_tls,
        "acl.enable_token_replication in a secondary": not acl.enabled
        or config.is_primary
        or acl.enable_token_replication,
    }
    for key, is_on, needs in ((_CLIENT, auto.enabled, of_client), (_SERVER, auto.rules, of_server)):
        for need, is_met in (*own_ca.items(), *needs.items()) if is_on else ():
            refuse(not is_met, key, f"{key} needs {need}", "Change that, or remove auto_config")
