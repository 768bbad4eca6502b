"""The JSON form of a finding, in the HTTP API and between releases."""

import json
from copy import replace

from msgspec import convert, to_builtins

from proconsul.client import models
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.federation.remedies import Step, investigate, restart_agent, run
from proconsul.domain.federation.states import ServerReport
from proconsul.peering.status.report import PeeringReport
from proconsul.rpc import methods
from proconsul.rpc.to_branch.reports import checked_report

PROBLEM = {
    "Cause": "secret-refused",
    "Part": "stream",
    "Health": "degraded",
    "Reason": "it refuses",
    "Remedy": "on s1, run `proconsul reload`",
    "Steps": [{"Action": "run", "Nodes": ["s1"], "Argv": ["proconsul", "reload"]}],
}


def peering_response(**changes: object) -> ServerReport:
    problems = {"Problems": [PROBLEM | changes]}
    peer = {"Name": "acme", "Health": "fails", "Role": "dialer", "Connected": False}
    return ServerReport(json.dumps({"Peers": [peer | problems]} | problems))


def test_every_type_of_the_api_with_a_cause_or_a_remedy_has_the_fields_of_a_finding() -> None:
    fields = {name: set(getattr(models, name).__annotations__) for name in models.__all__}
    others = [
        name
        for name, own in fields.items()
        if own & {"cause", "remedy"} and not own >= fields["Finding"]
    ]
    # A past finding has no remedy, and a report on snapshots is the evidence for a finding beside it.
    assert others == ["HistoryEntry", "SnapshotsReport"]


def test_a_step_says_where_and_what_and_has_its_command() -> None:
    (step,) = to_builtins(run("dc2", "services", "add", "a; b"))
    assert step["Where"] == "a server of dc2"
    assert step["What"] == "on a server of dc2, run `proconsul services add 'a; b'`"
    assert step["Commands"] == ("proconsul services add 'a; b'",)


def test_every_declared_step_is_described() -> None:
    assert all(step.what for cause in CAUSES for step in cause.remedy)


def test_a_copied_or_received_step_is_described_again() -> None:
    (step,) = restart_agent("dc2", ["s1"])
    assert replace(step, nodes=("s2",)).where == "s2"
    assert convert(to_builtins(step) | {"Commands": ["reboot"]}, Step) == step


def test_a_name_adds_no_command() -> None:
    (step,) = restart_agent("dc2", ["s1`proconsul leave`"])
    assert step.commands == ("systemctl restart proconsul",)
    (step,) = investigate("set `ports`, and run `proconsul a; reboot` or `proconsul reload`")
    assert step.commands == ("proconsul reload",)


def test_a_branch_supplies_no_command() -> None:
    step = {"Action": "later", "What": "`reboot`", "Commands": ["reboot"]}
    response = peering_response(Remedy="`reboot`", Steps=[step])
    assert PeeringReport.decoded(response).problems[0].steps[0].commands == ("reboot",)
    checked = checked_report(methods.INTERNAL_PEERING_STATUS, response, "shop1")
    assert PeeringReport.decoded(checked).problems[0].steps[0].commands == (
        "proconsul federation status",
    )
