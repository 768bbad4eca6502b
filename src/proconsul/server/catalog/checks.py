"""Prepares the checks of a registration for the log. Rights are checked in `write_rights`."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain import catalog as c
from proconsul.domain.answer_steps import encode_joined
from proconsul.domain.bounds import excess_in_checks
from proconsul.server.reads import refuse
from proconsul.util.steps import Steps, mapped


def completed(check: c.HealthCheck, node: str) -> c.HealthCheck:
    """Returns the check with its defaults."""
    return replace(
        check,
        node=check.node or node,
        check_id=check.check_id or check.name,
        type=check.type or check.definition.kind,
        # The state copies them from the service, so the log need not repeat them.
        service_tags=None if check.service_id else check.service_tags,
    )


def with_checks(request: c.RegisterRequest, checks: list[c.HealthCheck]) -> c.RegisterRequest:
    """Returns the request with these completed checks. Raises `RequestError` if they are too large."""
    refuse(excess_in_checks(checks))
    return replace(request, checks=checks or None)


def with_many_checks(
    request: c.RegisterRequest, checks: list[c.HealthCheck]
) -> Steps[tuple[c.RegisterRequest, bytes]]:
    """Completes the checks in steps. Returns the request and its encoding. Raises `RequestError`."""
    checks = yield from mapped(checks, lambda check: completed(check, request.node))
    complete = with_checks(request, checks)
    return complete, (yield from encode_joined(complete))
