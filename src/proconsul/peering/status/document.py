"""The report on peerings as the response of an RPC.

Release 0.2.0 sends and requires a problem's `Health` in place of its severity.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec.structs import asdict, replace

from proconsul.domain.base import prepared
from proconsul.domain.diagnosis.catalog import received_remedy
from proconsul.domain.diagnosis.findings import FindingRow, Severity
from proconsul.domain.federation.states import ServerReport
from proconsul.domain.golang.json import to_json
from proconsul.peering.status.report import SEVERITY_OF, PeeringReport, PeerRow, health_of


class _Problem(FindingRow, frozen=True):
    health: str = ""


class _Peer(PeerRow, frozen=True):
    problems: tuple[_Problem, ...] = ()


class _Report(PeeringReport, frozen=True):
    peers: tuple[_Peer, ...] = ()
    problems: tuple[_Problem, ...] = ()


def encode_peering(report: PeeringReport) -> ServerReport:
    """Returns the response that every supported release can read."""
    peers = tuple(replace(peer, problems=_sent(peer.problems)) for peer in report.peers)
    return ServerReport(to_json(PeeringReport(peers, _sent(report.problems))).decode())


def decode_peering(response: ServerReport) -> PeeringReport:
    """Returns the report of a server of any supported release. Raises `msgspec.DecodeError`."""
    report = msgspec.json.decode(response.document, type=prepared(_Report))
    peers = tuple(
        replace(PeerRow(**asdict(peer)), problems=tuple(map(_received, peer.problems)))
        for peer in report.peers
    )
    return PeeringReport(peers, tuple(map(_received, report.problems)))


def _sent(problems: Iterable[FindingRow]) -> tuple[_Problem, ...]:
    return tuple(_Problem(**asdict(row), health=health_of(row)) for row in problems)


def _received(problem: _Problem) -> FindingRow:
    fields = asdict(problem)
    fields["severity"] = SEVERITY_OF.get(fields.pop("health"), Severity.CRITICAL)
    return FindingRow(**fields).with_steps(received_remedy(problem.remedy, problem.steps))
