"""Scheduled snapshots in a real S3 server, with TLS, credentials and default deny."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json, cli
from tests.interop.agent_support import OURS, Agents, until
from tests.interop.snapshots_support import (
    keep_changing,
    listed,
    next_good,
    reload,
    report,
    snapshot,
)
from tests.support.age_keys import PRIVATE_KEY, PUBLIC_KEY
from tests.support.s3_support import BUCKET, KEY_ID, SECRET, s3_server

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]


def test_a_lost_datacenter_is_restored_from_s3(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(Agents(tmp_path)) as agents, s3_server(tmp_path / "s3") as s3:
        config = acls(agent=MASTER) | {"telemetry": {"prometheus_retention_time": "1m"}}
        old, new = (agents.server(OURS, name, **config) for name in ("old", "new"))
        call_json(acl_ready(old), "PUT", "/v1/kv/kept", "42")
        foreign = {
            "consul-snapshot/consul-1479360073448728784.snap",
            "consul-snapshot/proconsul-dc2-20200101T000000Z-1-00000000-00000000.snap",
        }
        for key in foreign:
            s3.client.put_object(Bucket=BUCKET, Key=key, Body=b"x")

        reload(old, aws_storage=s3.settings | {"secret_access_key": f"wrong-{SECRET}"})
        until(lambda: report(old)["Failures"], interval_s=0.2)
        status, _, problem = cli(old, OURS, "snapshot", "status")
        assert (status, "Set valid keys" in problem) == (1, True), problem
        metrics = call(old, "GET", "/v1/agent/metrics?format=prometheus")[2]
        assert float(metrics.rpartition("snapshot_scheduled_age ")[2].split()[0]) > 1e9
        assert BUCKET not in call(old, "GET", "/v1/internal/federation/servers", token="")[2]

        reload(old, aws_storage=s3.settings, snapshot={"interval": "1s", "retain": 2})
        first = next_good(old)
        oldest = first["Location"].split("/", 3)[3]
        until(lambda: keep_changing(old) and oldest not in s3.objects(), interval_s=0.2)
        shown = problem + old.log() + call(old, "GET", "/v1/agent/self")[2]
        assert not [text for text in (KEY_ID, SECRET) if text in shown]
        old.stop()
        backup = listed(old)[-1]

        # The new cluster is empty, so its snapshots must not replace those of the old one.
        reload(acl_ready(new), aws_storage=s3.settings, snapshot={"retain": 1})
        empty = next_good(new)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEY_ID)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        monkeypatch.setenv("AWS_CA_BUNDLE", s3.settings["s3_ca_file"])
        assert "is of dc2" in cli(new, OURS, "snapshot", "restore", listed(new)[0])[2]
        snapshot(new, "restore", f"-aws-s3-endpoint={s3.settings['s3_endpoint']}", backup)
        assert call_json(new, "GET", "/v1/kv/kept?raw") == 42

        restored = next_good(new, empty)["Location"]
        assert restored in snapshot(new, "status")
        assert '"kept"' in snapshot(new, "decode", f"-config-dir={new.path}", restored)
        assert {backup, empty["Location"], restored} <= set(listed(new))
        assert foreign <= s3.objects()

        status, _, warning = cli(new, OURS, "snapshot", "status")
        assert (status, "unencrypted while new leads" in warning) == (0, True), warning
        reload(new, snapshot={"retain": 1, "encrypt_to": [PUBLIC_KEY]})
        until(lambda: report(new)["LastProtection"]["EncryptedTo"], interval_s=0.2)
        encrypted = report(new)["Last"]["Location"]
        stored = s3.client.get_object(Bucket=BUCKET, Key=encrypted.split("/", 3)[3])["Body"].read()
        assert stored.startswith(b"age-encryption.org/v1")
        assert cli(new, OURS, "snapshot", "status")[::2] == (0, "")
        assert empty["Location"] not in listed(new)
        call_json(new, "PUT", "/v1/kv/kept", "43")
        (key := tmp_path / "key").write_text(PRIVATE_KEY)
        snapshot(new, "restore", f"-config-dir={new.path}", f"-decrypt-with={key}", encrypted)
        assert call_json(new, "GET", "/v1/kv/kept?raw") == 42
