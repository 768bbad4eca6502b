"""`services add -external` on a client of a secondary datacenter (docs/design/certificates.md)."""

import json
import re
from pathlib import Path

import pytest

from tests.sim.federation.layouts import starts_from
from tests.sim.federation.test_applications import files_of, granted_client
from tests.support.certs import TestAuthority
from tests.support.simulation.federation import Federation

pytestmark = starts_from(granted_client)


def test_a_refused_command_and_a_removal_leave_nothing(
    federation: Federation, tmp_path: Path
) -> None:
    app = federation["app"]
    before = files_of(app)
    with_tls = f"-external {app.address}:6380 -tls-ca-file {TestAuthority(tmp_path).ca_file}"
    malformed = (
        "db",
        "db:0",
        "db:65536",
        ":1",
        "0.0.0.0:1",
        "::1:1",
        "10.1:1",
        "a..b:1",
        "tcp://a:1",
    )
    for options, message in (
        (f"db {with_tls}", "machines grant dc2/app db"),
        ("api -tls", "needs -external"),
        ("api -external db:1 -port 1", "not for -external"),
        ("api -external db:1 -upstream web", "not for -external"),
        ("api -external db:1 -tls-ca-file=", "is empty"),
        ("api -external db:1 -tls-ca-file /missing", "cannot read /missing"),
        ("api -external db:1 -tls-key-file key", "Give both"),
        ("api -external db:1 -tls-pin abcd", "64 hexadecimal digits"),
        (f"api {with_tls} -tls-pin {'ab' * 32}", "Give either"),
        ("api -proxy-headers", "needs -external"),
        ("api -external db:1 -check-interval 0", "from 1s to 24h"),
        ("api -external db:1 -check none -check-interval 1m", "Give either"),
        ("api -external localhost:8500", "agent's own"),
        ("api -external localhost:80,8500", "agent's own"),
        ("api -external db:80,1000-1063", "at most 64"),
        ("api -upstream db/0", "must look like"),
        *((f"api -external {text}", "must look like") for text in malformed),
    ):
        result = app.as_root(f"services add {options}")
        assert not result
        assert message in result.output
    assert "<a copy of" in app.as_root(f"services add api {with_tls} -dry-run").output
    assert files_of(app) == before

    assert "cannot connect" in app.as_root(f"services add api {with_tls}").output
    assert list(app.config.glob("external/api.*"))
    assert app.as_root("services remove api")
    assert files_of(app) == before


def test_an_option_for_tls_stays_until_a_command_removes_it(
    federation: Federation, tmp_path: Path
) -> None:
    app = federation["app"]
    authority = TestAuthority(tmp_path)
    client = authority.client("api")
    pair = f"-tls-cert-file {client.certificate} -tls-key-file {client.key}"

    def in_force(options: str) -> set[str]:
        """Returns the settings for TLS that the agent has, after a check that their files exist."""
        result = app.as_root(f"services add api -external {app.address}:6380 {options}")
        assert result, result.output
        config = app.http("GET", "/v1/agent/service/api-sidecar-proxy").json()["Proxy"]["Config"]
        assert all(Path(config[key]).exists() for key in config if key.endswith("_file"))
        return {key.removeprefix("external_") for key in config if key.startswith("external_tls")}

    everything = {"tls", "tls_ca_file", "tls_server_name", "tls_cert_file", "tls_key_file"}
    assert in_force(f"-tls-ca-file {authority.ca_file} -tls-server-name bank {pair}") == everything
    assert in_force("-check-interval 1m") == everything
    assert in_force("-tls") == everything
    assert in_force(pair) == everything
    assert in_force("-tls-cert-file none") == {"tls", "tls_ca_file", "tls_server_name"}
    assert in_force("-tls-server-name none -tls-ca-file none") == {"tls"}
    assert in_force("") == {"tls"}
    with_ca = f"-tls-ca-file {authority.ca_file}"
    assert in_force(with_ca) == {"tls", "tls_ca_file"}
    assert in_force(f"-tls-pin {':'.join(['AB'] * 32)}") == {"tls", "tls_pin"}
    assert in_force("-tls-ca-file none") == {"tls", "tls_pin"}
    assert in_force(with_ca) == {"tls", "tls_ca_file"}
    assert in_force("-tls=false") == set()
    assert not list(app.config.glob("external/api.*"))


@pytest.mark.ci
def test_a_repair_keeps_the_target_and_its_port_stays_free_for_upstreams(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    assert s1.as_root(f"services add db -external {s1.address}:5432")
    before = files_of(s1)
    assert s1.as_root("services add db")
    assert f"including -external {s1.address}:5432" in s1.as_root("services add db -tag a").output
    assert files_of(s1) == before
    assert s1.as_root("services add web -upstream db:5432")


@pytest.mark.ci
def test_devices_share_an_envoy_unless_an_edit_needs_a_whole_one(federation: Federation) -> None:
    s1 = federation["s1"]
    shared = "-sidecar-for _external "
    for name in ("plc", "scale"):
        assert shared in s1.as_root(f"services add {name} -external {s1.address}:502").output
    path = s1.config / "service-plc.json"
    unedited = path.read_text()
    path.write_text(
        unedited.replace('"external_host"', '"envoy_stats_tags": ["a"], "external_host"')
    )
    assert "-sidecar-for plc " in s1.as_root("services add plc").output
    assert "keeps its own sidecar" in s1.as_root("services move plc").output

    path.write_text(re.sub(r'"envoy_stats_tags": \[[^]]*\],', "", path.read_text()))
    assert "-sidecar-for plc " in s1.as_root("services add plc").output
    assert shared in s1.as_root("services move plc").output
    assert json.loads(s1.as_root("services move plc -format=json").stdout)["ID"] == "plc"
    assert json.loads(path.read_text()) == json.loads(unedited)
    assert "Stop its sidecar" not in s1.as_root("services remove scale").output
    assert "Stop its sidecar" in s1.as_root("services remove plc").output


@pytest.mark.ci
def test_the_upstreams_for_the_ports_of_a_device_share_its_host_name(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    assert "hmi/5900" in s1.as_root(f"services add hmi -external {s1.address}:80,5900-5902").output
    assert f"-external {s1.address}:80,5900-5902" in s1.as_root("services add hmi -tag a").output
    added = s1.as_root("services add web -upstream hmi,hmi/5900,hmi.mesh.consul/5901:81")
    assert added, added.output
    names = json.loads(s1.as_root("services names -format=json").stdout)
    short = [row for row in names if row["Name"] == "hmi.mesh.consul"]
    assert {row["Upstream"]: row["Port"] for row in short} == {
        "hmi": 80,
        "hmi/5900": 5900,
        "hmi/5901": 81,
    }
    upstreams = s1.http("GET", "/v1/agent/service/web-sidecar-proxy").json()["Proxy"]["Upstreams"]
    assert [row.get("DevicePort") for row in upstreams] == [None, 5900, 5901]
    assert len({row["Config"]["local_bind_aliases"][0].partition(":")[0] for row in upstreams}) == 1
    before = files_of(s1)
    assert s1.as_root("services add web")
    assert files_of(s1) == before

    fewer = s1.as_root(f"services add hmi -external {s1.address}:80,5900")
    assert "the ports 5901-5902" in fewer.output
    assert (
        "hmi has no port 5901, but 80,5900"
        in s1.try_run("intention check -port 5901 web hmi").output
    )
