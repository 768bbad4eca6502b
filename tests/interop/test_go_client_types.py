"""Compares the types of Consul's current Go client with our OpenAPI description.

To follow a later Consul, run `go get -u github.com/hashicorp/consul/api` and `go mod tidy` in `go_client`.
Then implement each new gap, or give it a verdict in `tests/support/go_gaps.toml`.
"""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.testing.binaries import missing
from tests.support import peers
from tests.support.go_gaps import Gap, dropped_by, dropped_fields, gaps_in, verdicts

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]

PROGRAM = Path(__file__).with_name("go_client")
WITHOUT_REQUEST = {
    "ACL.BindingRuleCreate", "ACL.PolicyCreate", "ACL.RoleCreate", "ACL.RulesTranslate",
    "ACL.RulesTranslateToken", "Agent.UpdateACLAgentMasterToken", "Agent.UpdateACLAgentToken",
    "Agent.UpdateACLReplicationToken", "Agent.UpdateACLToken", "Agent.UpdateTTL", "Agent.UpdateTTLOpts",
    "ConfigEntries.Get", "Headers.Write", "Headers.WriteSubset", "Health.State", "Session.RenewPeriodic",
}  # fmt: skip
"""These methods refuse the program's arguments, or are obsolete. Others have their public types."""
CONVERTING = {"KV.Txn"}
"""These methods return another type than they receive."""


@pytest.fixture(scope="module")
def calls() -> list[dict[str, Any]]:
    go = peers.go()
    download = subprocess.run(
        [go, "mod", "download"], cwd=PROGRAM, capture_output=True, text=True, check=False
    )
    if download.returncode:
        missing(f"no Go 1.27, or its modules cannot be downloaded: {download.stderr[-300:]}")
    return json.loads(subprocess.check_output([go, "run", "."], cwd=PROGRAM))


def test_each_gap_has_a_verdict_and_each_verdict_a_gap(calls: list[dict[str, Any]]) -> None:
    compared = [call for call in calls if call["Method"] and call["Name"] not in CONVERTING]
    gaps = {gap for call in compared for gap in gaps_in(call)}
    gaps -= {Gap(name, False) for name, is_sent in gaps if is_sent}
    listed = {Gap(name, verdict != "absent") for name, verdict in verdicts().items()}
    assert sorted(gaps - listed) == [], "implement these, or list them in go_gaps.toml"
    assert sorted(listed - gaps) == [], "remove these from go_gaps.toml"


def test_each_field_that_the_client_drops_is_known_to_open_nothing(
    calls: list[dict[str, Any]],
) -> None:
    dropped = dropped_by(call for call in calls if call["Method"])
    assert sorted(dropped - dropped_fields()) == [], (
        "make their loss safe, and say how in go_gaps.toml"
    )
    assert sorted(dropped_fields() - dropped) == [], "remove these from go_gaps.toml"


def test_the_program_reaches_all_methods_and_all_kinds(calls: list[dict[str, Any]]) -> None:
    assert {call["Name"] for call in calls if not call["Method"]} == WITHOUT_REQUEST
    kinds = {call["Body"]["Kind"] for call in calls if call["Name"] == "ConfigEntries.Set"}
    assert ENTRY_TYPES.keys() - kinds == {
        "acme-certificate", "bound-api-gateway", "gateway-policy", "route-policy", "service-failover",
        "shared-keys", "datacenter-group", "devices",
    }  # fmt: skip
