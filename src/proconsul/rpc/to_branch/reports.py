"""Rewrites the diagnoses that a branch returns, because operators act on them.

Its reasons become quotations, its faults become its own, and each remedy becomes "look there". The fields of
JSON documents are recognised by their names, at any depth, so that a new report is covered, too.
"""

from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from proconsul.domain.diagnosis.catalog import CAUSES, route_cause_named
from proconsul.domain.diagnosis.causes import peering
from proconsul.domain.diagnosis.causes.health import BRANCH_REPORTS
from proconsul.domain.diagnosis.findings import Component, FaultPlace, declared_in
from proconsul.domain.diagnosis.history import HistoryCopy
from proconsul.domain.diagnosis.route_cause import Side
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.domain.enrolment.agent_ca import Progress
from proconsul.domain.federation.branch_rows import MACHINES_MAX
from proconsul.domain.federation.machines import RESTART_REASONS, MachineContact, MachineContacts
from proconsul.domain.federation.remedies import look_from_here, look_there, remedy_text
from proconsul.domain.federation.states import ServerReport
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.rpc.to_branch.findings import checked_account, checked_site_report, quoted_reason
from proconsul.util.errors import WireError
from proconsul.util.printable import NAME_CHARS_MAX, plain_name, plain_text

DOCUMENT_BYTES_MAX = 1 << 20
ROWS_MAX = 40
"""The limit for a list or a map."""
SERIES_MAX = 400
"""The limit for a series in time, whose latest items are kept."""
LINK_ROWS_MAX = 200
"""The limit for the probes and for the findings of a report on links, which cover several datacenters."""
_DEPTH_MAX = 12
_NUMBER_MAX = 1 << 53
_SERIES = frozenset({"Points"})
_NAMES = frozenset(
    {"Node", "ID", "ServiceID", "Address", "WanAddress", "Name", "Via", "Others", "Target"}
)
_ABOUT_PEERS = methods.INTERNAL_PEERING_STATUS, methods.INTERNAL_UNFILTERED_PEERING_STATUS
_ABOUT_LINKS = (
    methods.INTERNAL_FEDERATION_SURVEY,
    methods.INTERNAL_FEDERATION_LINKS,
)
"""These name other datacenters. Their readers take only the branch itself and its links from them."""


def checked_report(method: Method, response: Any, branch: str) -> Any:
    """Returns a diagnosis as it may be shown, and any other response unchanged. Raises `WireError`."""
    if method is methods.STATUS_LEADER:
        return plain_name(response)
    if method is methods.MACHINES_WITHDRAW:
        return response and quoted_reason(branch, response)
    if isinstance(response, SiteReport):
        return checked_site_report(response, branch)
    if isinstance(response, HistoryCopy):
        return checked_account(response, branch)
    if isinstance(response, MachineContacts):
        return _checked_contacts(response)
    if isinstance(response, Progress):
        return _checked_progress(response)
    if method is methods.OPERATOR_RAFT_GET_CONFIGURATION:
        servers = [
            replace(
                row,
                id=plain_name(row.id),
                node=plain_name(row.node),
                address=plain_name(row.address),
            )
            for row in (response.servers or [])[:ROWS_MAX]
        ]
        return replace(response, servers=servers)
    if not isinstance(response, ServerReport):
        return response
    if len(response.document) > DOCUMENT_BYTES_MAX:
        raise WireError(f"its report exceeds {DOCUMENT_BYTES_MAX} bytes")
    try:
        document = msgspec.json.decode(response.document, type=dict[str, Any])
    except msgspec.DecodeError, ValueError, RecursionError:
        raise WireError("its report is not a JSON object") from None
    rewriter = _Rewriter(method, branch)
    return ServerReport(msgspec.json.encode(rewriter.rewrite("", document, 0)).decode())


def _checked_contacts(response: MachineContacts) -> MachineContacts:
    def checked(contact: MachineContact) -> MachineContact:
        return MachineContact(
            plain_name(contact.status),
            plain_name(contact.address),
            plain_text(contact.version)[:NAME_CHARS_MAX],
            plain_name(contact.last_seen),
            contact.restart
            and tuple(reason for reason in RESTART_REASONS if reason in contact.restart),
            plain_text(contact.python)[:NAME_CHARS_MAX],
            plain_text(contact.openssl)[:NAME_CHARS_MAX],
        )

    return MachineContacts({node: checked(row) for node, row in response.by_node.items()})


def _checked_progress(progress: Progress) -> Progress:
    """Returns the progress with short, plain names, which operators copy into `tls ca rotate -skip`."""
    waiting = progress.waiting[:ROWS_MAX]
    return replace(
        progress,
        done=tuple(map(plain_name, progress.done[:MACHINES_MAX])),
        waiting=tuple((plain_name(node), plain_name(status)) for node, status in waiting),
        gone=tuple(map(plain_name, progress.gone[:MACHINES_MAX])),
    )


class _Rewriter:
    def __init__(self, method: Method, branch: str) -> None:
        self._branch = branch
        remedy = look_from_here(branch) if method is methods.STATUS_INSPECT else look_there(branch)
        self._replacements: dict[str, object] = {
            "Remedy": remedy_text(remedy),
            "Steps": remedy,
            "LastError": f"{branch} reports an error",  # The text would select a remedy.
            "Promotions": (),
            "Offline": False,
            "SeenFrom": branch,
            "DependsOn": (),
        }
        # A finding about peers may lack a place, and could then explain those of all datacenters.
        causes = declared_in(vars(peering)) if method in _ABOUT_PEERS else CAUSES
        self._codes = {cause.code for cause in causes}
        self._long_lists = ("Probes", "Findings") if method in _ABOUT_LINKS else ()
        if method not in _ABOUT_LINKS:
            self._replacements["Datacenter"] = branch

    def rewrite(self, key: str, value: object, depth: int) -> object:
        """Returns what is kept of the value of the field `key`."""
        if depth > _DEPTH_MAX:
            raise WireError("its report is nested too deeply")
        if value and key in self._replacements:
            return self._replacements[key]
        match value:
            case dict():
                fields = islice(value.items(), ROWS_MAX)
                # A name is cleaned first, or it could turn into that of a replaced field afterwards.
                named = ((plain_text(name), item) for name, item in fields)
                return {name: self.rewrite(name, item, depth + 1) for name, item in named}
            case list():
                limit = LINK_ROWS_MAX if key in self._long_lists and depth == 1 else ROWS_MAX
                items = value[-SERIES_MAX:] if key in _SERIES else value[:limit]
                return [self.rewrite(key, item, depth + 1) for item in items]
            case str() if value:
                return self._string(key, value)
            case int() | float() if abs(value) > _NUMBER_MAX:
                return _NUMBER_MAX
        return value

    def _string(self, key: str, value: str) -> str:
        if key == "Reason":
            return quoted_reason(self._branch, value)
        if key == "Fault":
            component = FaultPlace.parse(value).kind
            is_part = component in (Component.GATEWAY, Component.SERVERS, Component.CERTIFICATE)
            return str(FaultPlace(component if is_part else Component.DATACENTER, self._branch))
        if key == "Cause":
            # A difference between two ends would be taken for the cause of other datacenters' faults.
            is_own = value in self._codes and route_cause_named(value).side is not Side.BOTH
            return value if is_own else BRANCH_REPORTS.code
        return plain_name(value) if key in _NAMES else plain_text(value)
