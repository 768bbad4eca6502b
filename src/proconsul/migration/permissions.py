"""Finds the permissions of intentions that deny more requests than they do in Consul (docs/design/calls.md).

The results name no value of a header except the host, since it may be a credential.
"""

from collections.abc import Iterator

from proconsul.domain.mesh.config_entries.intention_permissions import (
    ALLOW,
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.spellings import HOST_HEADERS, header_twins
from proconsul.migration.findings import Findings


def widened_denials(findings: Findings) -> Iterator[str]:
    """Yields each denial, JWT requirement or exception that covers further spellings, with its subjects."""
    for label, permission, http in _permissions(findings):
        subjects: list[str] = []
        if permission.action != ALLOW or permission.jwt:
            subjects += filter(None, [http.named_path])
            subjects += ["HEAD"] if {"GET", "HEAD"} & set(http.methods or ()) == {"GET"} else []
            subjects += _headers(http, inverted=False)
        if permission.action == ALLOW:
            subjects += _headers(http, inverted=True)
        if subjects:
            yield f"{label} ({', '.join(subjects)})"


def narrowed_allowances(findings: Findings) -> Iterator[str]:
    """Yields each allowance of a prefix or a regular expression."""
    for label, permission, http in _permissions(findings):
        if permission.action == ALLOW and not http.path_exact and http.named_path:
            yield f"{label} ({http.named_path})"


def _permissions(
    findings: Findings,
) -> Iterator[tuple[str, IntentionPermission, IntentionHTTPPermission]]:
    for entry in findings.store.tables.intention_entries():
        for source in entry.sources or ():
            for permission in source.permissions or ():
                if permission.http:
                    yield (
                        f"{entry.KIND}/{entry.name} from {source.name}",
                        permission,
                        permission.http,
                    )


def _headers(http: IntentionHTTPPermission, *, inverted: bool) -> Iterator[str]:
    for header in (row for row in http.header or () if row.invert == inverted):
        if header.name.lower() in HOST_HEADERS:
            if host := header.exact or header.prefix or header.suffix or header.contains:
                yield f"host {host}"
        elif header.name == ":path" or header_twins(header.name):
            yield f"header {header.name}"
