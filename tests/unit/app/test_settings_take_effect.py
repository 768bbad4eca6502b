"""What an operator sets arrives where it works. A setting that is read and then forgotten promises safety."""

import ipaddress
import re
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

import proconsul
from proconsul.agent.tokens import AgentTokens
from proconsul.app import build
from proconsul.app.gossip import lan_settings
from proconsul.app.secure_ports import https_context
from proconsul.config.errors import SettingError
from proconsul.config.load import load_config
from proconsul.config.sockaddr import Interface
from proconsul.config.tls import tls_config
from proconsul.net.tls_config import TlsContexts
from proconsul.settings.agent import AgentConfig
from proconsul.settings.declare import SettingGroup, declarations
from tests.support.certs import TestAuthority

IDLE = {
    "rpc_protocol",
    "prefer_server_cipher_suites",
    "multiplier",
    "prefix_filter",
    "dns_sans",
    "ip_sans",
    "verify_incoming_is_explicit",
}
"""Read within the configuration only: summed up there, or checked, or always done."""


def configured(text: str) -> AgentConfig:
    table = [Interface("eth0", ipaddress.ip_address("10.0.0.5"), True)]
    argv = ("-data-dir", "/nonexistent/d", "-hcl", text)
    return load_config(argv, interfaces=lambda: table, hostname=lambda: "host1").config


def field_names(group: type[SettingGroup]) -> Iterator[str]:
    for field in declarations(group):
        yield from field_names(field.type) if field.is_group else [field.name]


def test_every_setting_is_read_where_it_works() -> None:
    root = Path(proconsul.__file__).parent
    code = "\n".join(
        path.read_text() for path in root.rglob("*.py") if path.parent.name != "config"
    )
    read = set(re.findall(r"\.(\w+)", code))
    assert set(field_names(AgentConfig)) - read - IDLE == set()


def test_members_are_allowed_by_their_networks() -> None:
    config = configured(
        """server = true serf_lan_allowed_cidrs = ["10.0.0.0/8", "fd00::/8"]
           serf_wan_allowed_cidrs = ["192.0.2.0/24"]"""
    )
    server = build.server_config(build.runtime_config(config, AgentTokens()))
    lan = server.lan.memberlist.address_allowed
    assert lan is not None
    assert [lan(at) for at in ("10.1.2.3", "fd00::1", "192.0.2.1")] == [True, True, False]
    assert server.wan is not None
    wan = server.wan.memberlist.address_allowed
    assert wan is not None
    assert wan("192.0.2.1")
    assert lan_settings(configured("")).memberlist.address_allowed is None


def test_tls_versions_and_cipher_suites_hold_for_all_ports(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).server("s1", "dc1")
    given = f'ca_file = "{files.ca}" cert_file = "{files.certificate}" key_file = "{files.key}"'
    suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    config = configured(f'{given} tls_cipher_suites = "{suite}"')
    between_agents = TlsContexts(tls_config(config))
    for context in (between_agents.client(), https_context(config.tls_https)):
        older = {
            cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"
        }
        assert older == {"ECDHE-ECDSA-AES256-GCM-SHA384"}
    config = configured(f'{given} tls_min_version = "tls13"')
    assert https_context(config.tls_https).minimum_version is ssl.TLSVersion.TLSv1_3


def test_an_unknown_cipher_suite_is_an_error_at_the_start() -> None:
    with pytest.raises(SettingError, match="unsupported cipher RC4"):
        configured('tls_cipher_suites = "RC4"')


def test_paths_with_unprintable_characters_can_be_allowed() -> None:
    for text, allowed in (("", False), ("disable_http_unprintable_char_filter = true", True)):
        assert configured(text).disable_http_unprintable_char_filter is allowed
