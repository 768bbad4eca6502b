"""`DebugConfig`, in which programs look for addresses, ports and settings."""

import ipaddress
import json
from typing import Any

from proconsul.config.debug_config import debug_config
from proconsul.config.load import load_config
from proconsul.config.sockaddr import Interface

SECRETS = """
encrypt = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvM7TXXXXX="
retry_join = ["10.0.0.9", "provider=aws tag_key=a tag_value=b secret_access_key=XXXXX"]
acl { tokens { master = "XXXXX" agent = "XXXXX" default = "XXXXX" replication = "XXXXX" } }
service { name = "web" port = 80 token = "XXXXX"
  check { http = "http://127.0.0.1" interval = "10s" header { Authorization = ["XXXXX"] } } }
connect { enabled = true ca_provider = "consul" ca_config { private_key = "XXXXX" leaf_cert_ttl = "72h" } }
"""


def shown(*argv: str) -> dict[str, Any]:
    """What an agent with these flags shows, after it went through JSON."""
    first = Interface("eth0", ipaddress.ip_address("10.0.0.5"), True)
    config = load_config(argv, interfaces=lambda: [first], hostname=lambda: "host1").config
    found: dict[str, Any] = json.loads(json.dumps(debug_config(config)))
    return found


def test_addresses_and_durations_have_consuls_form() -> None:
    http = 'client_addr = "10.0.0.5" addresses { http = "unix:///s 10.0.0.5" }'
    config = shown("-data-dir", "/nonexistent/d", "-server", "-hcl", http)
    assert config["SerfAdvertiseAddrLAN"] == "tcp://10.0.0.5:8301"
    assert config["HTTPAddrs"] == ["unix:///s", "tcp://10.0.0.5:8500"]
    assert config["DNSAddrs"] == ["tcp://10.0.0.5:8600", "udp://10.0.0.5:8600"]
    assert config["CheckUpdateInterval"] == "5m0s"
    assert config["DNSMaxStale"] == "87600h0m0s"
    assert (config["RPCRateLimit"], config["ServerMode"]) == (-1, True)
    assert len(config) >= 206


def test_a_rate_may_be_a_whole_number() -> None:
    config = shown("-data-dir", "/nonexistent/d", "-hcl", "cache { entry_fetch_rate = 3 }")
    assert config["Cache"] == {"EntryFetchMaxBurst": 2, "EntryFetchRate": 3}


def test_the_initial_tokens_are_not_shown() -> None:
    secret = "aaaaaaaa-0000-4000-8000-000000000001"
    acl = f'acl {{ enabled = true initial_tokens {{ dns = "{secret}" }} }}'
    assert secret not in json.dumps(shown("-data-dir", "/nonexistent/d", "-server", "-hcl", acl))


def test_no_secret_is_shown() -> None:
    config = shown("-data-dir", "/nonexistent/d", "-server", "-hcl", SECRETS)
    assert "XXXXX" not in json.dumps(config)
    assert config["RetryJoinLAN"][0] == "10.0.0.9"
    assert config["ACLMasterToken"] == config["EncryptKey"] == "hidden"
    assert config["ConnectCAConfig"]["LeafCertTTL"] == "72h"


def test_the_destinations_of_logs_and_metrics_are_shown() -> None:
    telemetry = (
        'statsd_address = "10.0.0.1:8125" statsite_address = "10.0.0.2:8125" '
        'dogstatsd_addr = "10.0.0.3:8125" dogstatsd_tags = ["a:b"] disable_hostname = true'
    )
    settings = f'telemetry {{ {telemetry} }} enable_syslog = true syslog_facility = "LOCAL3"'
    config = shown("-data-dir", "/nonexistent/d", "-server", "-hcl", settings)
    assert (
        config["Telemetry"]
        | {
            "StatsdAddr": "10.0.0.1:8125",
            "StatsiteAddr": "10.0.0.2:8125",
            "DogstatsdAddr": "10.0.0.3:8125",
            "DogstatsdTags": ["a:b"],
            "DisableHostname": True,
        }
        == config["Telemetry"]
    )
    assert config["Logging"]["EnableSyslog"] is True
    assert config["Logging"]["SyslogFacility"] == "LOCAL3"
