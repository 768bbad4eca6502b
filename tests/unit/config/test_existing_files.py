"""Configuration files that people already have, of Consul 1.4 to 1.22, are taken as they are.

Each test is one kind of setting that stands in many real files.
"""

import ipaddress
import json
from pathlib import Path

import pytest

from proconsul.app.http import _limits
from proconsul.config.errors import SettingError
from proconsul.config.load import Loaded, load_config
from proconsul.config.sockaddr import Interface
from proconsul.config.tls import serves_dataplanes
from proconsul.net.http import HttpLimits
from proconsul.util.errors import ConfigError


def agent(text: str, *argv: str) -> Loaded:
    """What an agent with one private address makes of an HCL file."""
    table = [Interface("eth0", ipaddress.ip_address("10.0.0.5"), True)]
    return load_config(
        ("-data-dir", "/nonexistent/d", "-hcl", text, *argv),
        interfaces=lambda: table,
        hostname=lambda: "host1",
    )


@pytest.mark.parametrize(
    "text",
    [
        "raft_boltdb { NoFreelistSync = true }",
        'federation_state_anti_entropy_sync_interval = "5s"',
        'reporting { snapshot_retention_time = "1h" }',
    ],
)
def test_settings_for_the_internals_of_consul_cause_only_a_warning(text: str) -> None:
    """Consul #11720, #22299, #23196"""
    (warning,) = agent(text).warnings
    assert warning.startswith(f"These settings have no effect: {text.split(maxsplit=1)[0]}")


@pytest.mark.parametrize(
    "cidr",
    ["10.0.0.0/30", "128.0.0.0/3", "126.0.0.0/7", "0.1.0.0/16", "230.0.0.0/8", "fd00::/64", "x"],
)
def test_a_range_that_cannot_hold_virtual_ips_is_refused(cidr: str) -> None:
    """Consul #23085"""
    with pytest.raises(SettingError, match="virtual_ip_cidr_v4"):
        agent(f'connect {{ virtual_ip_cidr_v4 = "{cidr}" }}')


def test_http_config_sets_the_limits_of_the_http_server() -> None:
    """Consul #22739, #9067"""
    assert _limits(agent("").config) == HttpLimits()
    times = {"read_header_timeout": "1s", "read_timeout": "2s", "write_timeout": "3s"}
    given = {"http_config": times | {"idle_timeout": "0s", "max_header_bytes": 1 << 20}}
    limits = _limits(agent(json.dumps(given)).config)
    assert (limits.header_timeout_s, limits.body_timeout_s, limits.write_timeout_s) == (1, 2, 3)
    assert (limits.idle_timeout_s, limits.header_bytes_max) == (1e9, 1 << 20)


def test_local_scripts_without_acls_cause_a_warning() -> None:
    """Consul #22877"""
    assert "without ACLs" in agent("enable_local_script_checks = true").warnings[0]
    assert not agent("enable_local_script_checks = true\nacl { enabled = true }").warnings


@pytest.mark.parametrize("name", ["a_b", "-a", "a-"])
def test_a_datacenter_that_is_no_dns_label_causes_a_warning(name: str) -> None:
    """Consul #22382"""
    assert "is not a DNS label" in agent(f'datacenter = "{name}"').warnings[0]


def test_the_configuration_of_consuls_go_test_kit_starts() -> None:
    kit = {
        "node_name": "node-1", "node_id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        "performance": {"raft_multiplier": 1}, "bootstrap": True, "server": True, "segments": None,
        "disable_update_check": True, "log_level": "debug", "bind_addr": "127.0.0.1",
        "addresses": {}, "acl": {"tokens": {}},
        "ports": {"dns": 20001, "http": 20002, "https": 20003, "serf_lan": 20004,
                  "serf_wan": 20005, "server": 20006},
        "connect": {"enabled": True,
                    "ca_config": {"cluster_id": "11111111-2222-3333-4444-555555555555"}},
    }  # fmt: skip
    config, warnings = agent(json.dumps(kit))
    assert config.addresses.http == (("127.0.0.1", 20002),)
    assert config.addresses.https == ()
    assert any("ports.https = 20003 is not served: there is no certificate" in w for w in warnings)


@pytest.mark.parametrize("port", ["https", "grpc_tls"])
def test_a_tls_port_is_served_with_a_certificate_only(port: str) -> None:
    text = f"ports {{ {port} = 8501 }}"
    config, warnings = agent(text)
    assert getattr(config.addresses, port) == ()
    assert f"ports.{port}" in warnings[0]
    # AutoEncrypt gets one from the servers.
    config, _ = agent(f'{text} auto_encrypt {{ tls = true }} ca_file = "/etc/hostname"')
    assert getattr(config.addresses, port) == (("127.0.0.1", 8501),)


@pytest.mark.parametrize(
    ("text", "key", "consequence"),
    [
        (
            'ui_config { metrics_provider_files = ["p"] }',
            "ui_config.metrics_provider_files",
            "built-in provider",
        ),
        ('license_path = "/etc/consul.d/license.hclic"', "license_path", "no licence is needed"),
        ('raft_logstore { backend = "wal" }', "raft_logstore", "a store of its own"),
        ('telemetry { "disable_compat_1.9" = true }', "telemetry.disable_compat_1.9", "names"),
        ('autopilot { redundancy_zone_tag = "zone" }', "autopilot.redundancy_zone_tag", "alike"),
        ('check_reap_interval = "1s"', "check_reap_interval", "does not let it be changed"),
    ],
)
def test_a_setting_that_does_nothing_here_is_named_with_the_consequence(
    text: str, key: str, consequence: str
) -> None:
    (warning,) = agent(text).warnings
    assert warning.startswith(f"These settings have no effect: {key} (")
    assert consequence in warning


def test_proxy_defaults_of_later_versions_are_taken() -> None:
    loaded = agent(
        """
        server = true
        performance { grpc_keepalive_interval = "20s" grpc_keepalive_timeout = "0s" }
        config_entries { bootstrap { kind = "proxy-defaults" name = "global"
          config { protocol = "http" }
          access_logs { enabled = true }
          transparent_proxy { outbound_listener_port = 0 } } }
        """
    )
    config = loaded.config
    (entry,) = config.config_entries
    assert entry.config == {"protocol": "http"}
    assert entry.access_logs.enabled
    assert not [text for text in loaded.warnings if "bootstrap" in text]
    assert (
        config.performance.grpc_keepalive_interval_s,
        config.performance.grpc_keepalive_timeout_s,
    ) == (20.0, 20.0)


def test_all_settings_without_effect_are_in_one_warning() -> None:
    (warning,) = agent('check_reap_interval = "1s"\nlicense_path = "a"').warnings
    assert "check_reap_interval (" in warning
    assert "license_path (" in warning


@pytest.mark.parametrize(
    "text",
    [
        "ui = false",
        'ui_config { enabled = false content_path = "/x/" }',
        'audit { enabled = false sink "a" { type = "file" } }',
        'auto_config { enabled = false intro_token = "t" }',
        'partition = "default"',
        'acl { enabled = false default_policy = "" }',
    ],
)
def test_a_disabled_feature_is_not_worth_a_warning(text: str) -> None:
    assert agent(text).warnings == []


def test_a_misspelt_key_in_a_section_of_later_versions_is_an_error() -> None:
    with pytest.raises(SettingError, match=r"invalid config key ui_config\.enable\b"):
        agent("ui_config { enable = true }")


def test_tokens_have_the_names_of_consul_1_11_too() -> None:
    tokens = agent(
        """acl { enabled = true tokens {
             initial_management = "m" agent_recovery = "r" agent = "a" dns = "d" } }"""
    ).config.acl.tokens
    assert (tokens.master, tokens.agent_master, tokens.agent, tokens.dns) == ("m", "r", "a", "d")


def test_flags_of_later_versions_are_known() -> None:
    config = agent(
        'auto_encrypt { tls = true } ca_file = "/etc/hostname"', "-auto-reload-config",
        "-grpc-tls-port=8503",
    ).config  # fmt: skip
    assert config.auto_reload_config
    assert config.ports.grpc_tls == 8503


def test_a_gossip_key_may_end_with_the_line_break_of_its_file() -> None:
    assert agent('encrypt = "cg8StVXbQJ0gPvMd9o7yrg==\\n"').config.encrypt.key


def test_nulls_that_a_program_left_in_json_are_empty() -> None:
    text = """{"node_meta": {"a": null}, "recursors": [null], "services": [null, {"name": "b", "tags": [null],
               "meta": {"c": null}, "token": null}]}"""
    config = agent(text).config
    assert config.node_meta == {"a": ""}
    assert config.dns.recursors == ()
    assert config.service_definitions == ({"Name": "b", "Tags": [""], "Meta": {"c": ""}},)


def test_addresses_to_join_may_have_spaces_around_them() -> None:
    assert agent('retry_join = [" 10.0.0.1 "]').config.join_lan.retry_join == ("10.0.0.1",)


def test_a_negative_number_of_attempts_to_join_is_no_limit() -> None:
    config = agent("retry_max = -1 retry_max_wan = -1").config
    assert (config.join_lan.retry_max, config.join_wan.retry_max) == (0, 0)


def test_the_raft_protocol_of_consul_0_9_is_replaced_by_the_one_that_is_spoken() -> None:
    config, warnings = agent("raft_protocol = 2")
    assert config.raft.protocol == 3
    assert warnings == ["raft_protocol = 2 is out of date: 3 is used"]


def test_a_server_without_a_certificate_says_that_auto_encrypt_is_not_served() -> None:
    warnings = agent("server = true auto_encrypt { allow_tls = true }").warnings
    assert warnings[0].startswith(
        "auto_encrypt.allow_tls has no effect: without its own certificate"
    )


def test_settings_of_services_that_later_versions_added_are_kept() -> None:
    config, warnings = agent(
        """service { name = "web" port = 80 locality { region = "eu" }
             connect { sidecar_service { proxy { mode = "direct" access_logs { enabled = true } } } } }"""
    )
    (body,) = config.service_definitions
    assert body["Locality"] == {"Region": "eu"}
    assert body["Connect"]["SidecarService"]["Proxy"]["AccessLogs"] == {"Enabled": True}
    assert not warnings


@pytest.mark.parametrize(
    ("proxy", "key", "remedy"),
    [
        ('mutual_tls_mode = "permissive"', "mutual_tls_mode", "in service-defaults"),
    ],
)  # fmt: skip
def test_a_proxy_that_would_do_less_than_its_definition_says_is_an_error(
    proxy: str, key: str, remedy: str
) -> None:
    sidecar = f"connect {{ sidecar_service {{ proxy {{ {proxy} }} }} }}"
    with pytest.raises(SettingError, match=f"{key} is not supported yet") as caught:
        agent(f'service {{ name = "web" port = 80 {sidecar} }}')
    assert remedy in str(caught.value)


def test_services_of_files_are_registered_with_their_own_token_or_that_for_files() -> None:
    config = agent(
        """acl { tokens { config_file_service_registration = "f" } }
           services = [{ name = "a" }, { name = "b", token = "own" }]"""
    ).config
    assert [body.get("Token", "") for body in config.service_definitions] == ["", "own"]
    assert config.acl.tokens.registration == "f"


@pytest.fixture
def files(tmp_path: Path) -> dict[str, str]:
    """Files that only have to exist."""
    paths = {name: str(tmp_path / name) for name in ("ca", "cert", "key", "cert2", "key2")}
    for path in paths.values():
        Path(path).touch()
    return paths


def test_the_tls_section_of_consul_1_12_means_what_the_old_settings_do(
    files: dict[str, str],
) -> None:
    old = agent(
        """ca_file = "{ca}" cert_file = "{cert}" key_file = "{key}" tls_min_version = "tls13"
           verify_incoming_rpc = true verify_outgoing = true verify_server_hostname = true
        """.format(**files)
    )
    new = agent(
        """tls {{
             defaults {{
               ca_file = "{ca}" cert_file = "{cert}" key_file = "{key}" tls_min_version = "TLSv1_3"
               verify_incoming = true verify_outgoing = true
             }}
             internal_rpc {{ verify_server_hostname = true }}
             https {{ verify_incoming = false }}
             grpc {{ verify_incoming = false }}
           }}""".format(**files)
    )
    assert new.warnings == old.warnings == []
    for config in (old.config, new.config):
        tls = config.tls
        assert (tls.ca_file, tls.cert_file, tls.key_file) == (
            files["ca"], files["cert"], files["key"],
        )  # fmt: skip
        assert tls.min_version == "tls13"
        assert tls.verifies_incoming_rpc
        assert tls.verify_outgoing
        assert tls.verify_server_hostname
        assert not config.tls_https.verifies_incoming_https
        assert config.tls_https.cert_file == files["cert"]


def test_https_has_its_own_certificate_if_the_tls_section_gives_one(files: dict[str, str]) -> None:
    config, warnings = agent(
        """ports {{ https = 8501 }}
           tls {{ internal_rpc {{ ca_file = "{ca}" cert_file = "{cert}" key_file = "{key}" }}
                  https {{ cert_file = "{cert2}" key_file = "{key2}" }} }}""".format(**files)
    )
    assert warnings == []
    assert config.tls.cert_file == files["cert"]
    assert (config.tls_https.cert_file, config.tls_https.key_file) == (
        files["cert2"],
        files["key2"],
    )
    assert config.addresses.https == (("127.0.0.1", 8501),)


_PAIR = 'ca_file = "{ca}" cert_file = "{cert}" key_file = "{key}"'
_DEFAULTS = "tls {{ defaults {{ " + _PAIR + " }} }} "
_BOTH = " ports {{ https = 8501 grpc = 8502 }} "


@pytest.mark.parametrize(
    ("text", "verifies"),
    [
        ("tls {{ grpc {{ verify_incoming = true }} }}", True),
        ("tls {{ defaults {{ verify_incoming = true }} }}", True),
        ("tls {{ https {{ verify_incoming = true }} }}", False),
        ("verify_incoming = true", False),
        ("verify_incoming = true tls {{ grpc {{ verify_incoming = true }} }}", True),
    ],
)
def test_only_the_tls_section_makes_grpc_verify_clients(
    files: dict[str, str], text: str, verifies: bool
) -> None:
    assert agent(f"{_PAIR} {text}".format(**files)).config.tls_grpc.verify_incoming is verifies


@pytest.mark.parametrize(
    ("text", "plain", "secure", "warning"),
    [
        (_DEFAULTS, -1, -1, ""),
        ("server = true", -1, -1, ""),
        (_DEFAULTS + "server = true", -1, 8503, ""),
        (
            _DEFAULTS + 'server = true client_addr = "0.0.0.0"',
            -1,
            8503,
            "any client gets a certificate",
        ),
        (_DEFAULTS + "server = true ports {{ grpc_tls = -1 }}", -1, -1, ""),
        (_DEFAULTS + " ports {{ https = 8501 grpc = 8502 grpc_tls = 8503 }}", 8502, 8503, ""),
        (_PAIR + " ports {{ https = 8501 grpc = 8502 grpc_tls = -1 }}", 8502, -1, "in plaintext"),
        ("tls {{ https {{ " + _PAIR + " }} }}" + _BOTH, 8502, -1, "in plaintext"),
        ('ca_file = "{ca}" auto_encrypt {{ tls = true }}' + _BOTH, 8502, -1, "in plaintext"),
        (_PAIR + " server = true ports {{ grpc = 8502 }}", 8502, -1, ""),
        (_PAIR + _BOTH, -1, 8502, "Rename it"),
        (
            _PAIR
            + " server = true verify_incoming = true tls {{ defaults {{ verify_incoming = true }} }}",
            -1,
            8503,
            "does not apply to ports.grpc_tls",
        ),
    ],
)
def test_grpc_ports_are_todays_and_never_expose_keys_silently(
    files: dict[str, str], text: str, plain: int, secure: int, warning: str
) -> None:
    """Consul #14668 and #15339."""
    config, warnings = agent(text.format(**files))
    assert (config.ports.grpc, config.ports.grpc_tls) == (plain, secure)
    assert [warning in line for line in warnings if "grpc" in line] == [True] * bool(warning)


@pytest.mark.parametrize("section", ["defaults", "grpc"])
def test_a_client_of_auto_encrypt_that_verifies_callers_keeps_its_plaintext_grpc_port(
    files: dict[str, str], section: str
) -> None:
    config, warnings = agent(
        f'ca_file = "{files["ca"]}" tls {{ {section} {{ verify_incoming = true }} }}'
        " auto_encrypt { tls = true } ports { grpc = 8502 }"
    )
    assert (config.ports.grpc, config.ports.grpc_tls) == (8502, -1)
    assert "verifies no certificates" in str(warnings)


def test_a_certificate_for_grpc_with_only_a_plaintext_port_is_refused(
    files: dict[str, str],
) -> None:
    with pytest.raises(ConfigError, match="no longer supports TLS"):
        agent((_DEFAULTS + _BOTH).format(**files))


def test_an_error_in_the_tls_section_names_the_key_as_it_was_written() -> None:
    with pytest.raises(SettingError) as caught:
        agent("tls { defaults { verify_incoming = true } }")
    assert caught.value.key == "tls.defaults.verify_incoming"
    assert caught.value.source


@pytest.mark.parametrize(
    ("service", "problem"),
    [
        ('name = "a" meta { "a b" = "1" }', "Key contains invalid characters"),
        (f'name = "a" meta {{ a = "{"x" * 513}" }}', "Value is too long"),
        ('name = "a" address = "0.0.0.0"', "Invalid service address"),
        ('kind = "mesh-gateway" name = "a"', "Port must be non-zero for a mesh-gateway"),
        ('kind = "connect-proxy" name = "a" port = 1', "Proxy.DestinationServiceName must be"),
        ('name = "a" check { ttl = "1s" status = "fine" }', "Bad check status"),
    ],
)
def test_a_service_that_the_catalog_will_refuse_is_an_error_at_the_start(
    service: str, problem: str
) -> None:
    with pytest.raises(SettingError, match=r"^service \"a\": ") as caught:
        agent(f"service {{ {service} }}")
    assert problem in str(caught.value)


def test_a_check_with_an_unknown_status_is_an_error_at_the_start() -> None:
    with pytest.raises(SettingError, match="Bad check status"):
        agent('check { name = "a" ttl = "1s" status = "fine" }')


def test_a_file_that_is_missing_here_is_an_error_for_an_agent_that_is_to_run_here() -> None:
    text = 'verify_outgoing = true ca_file = "/nonexistent/ca.pem"'
    with pytest.raises(SettingError, match="ca_file: cannot read /nonexistent"):
        agent(text)
    elsewhere = ("-data-dir", "/nonexistent/d", "-bind", "127.0.0.1", "-hcl", text)
    assert load_config(elsewhere, to_run_here=False).warnings == [
        "on this machine: ca_file: cannot read /nonexistent/ca.pem"
    ]


@pytest.mark.parametrize(
    ("guard", "serves"),
    [
        ("", False),
        ("tls { grpc { verify_incoming = true } }", True),
        ('acl { enabled = true default_policy = "deny" }', True),
    ],
)
def test_grpc_does_not_bypass_the_client_certificates_of_https(
    files: dict[str, str], guard: str, serves: bool
) -> None:
    https = " server = true verify_incoming_https = true ports { https = 8501 } "
    assert serves_dataplanes(agent(_PAIR.format(**files) + https + guard)[0]) is serves
