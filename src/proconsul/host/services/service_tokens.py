"""Obtains and revokes the token of a service. The machine proves its identity with its key.

See docs/design/certificates.md.
"""

import time
from pathlib import Path

import msgspec

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, models
from proconsul.cluster import membership_file
from proconsul.domain.enrolment.grants import service_kind
from proconsul.domain.enrolment.token_claims import (
    HeldToken,
    ServiceSettings,
    TokenClaim,
)
from proconsul.domain.federation.token_ledger import token_hash
from proconsul.host import system as host
from proconsul.host.credentials import new_token, read_identity
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.pki.token_claims import sign_claim
from proconsul.util.command_errors import CommandError

FIRST_CLAIM_S = 30.0
POLL_S = 0.2


class NameNotGrantedError(CommandError):
    """The servers know no grant of the service's name to this machine."""


def obtain(
    machine: Installed,
    settings: ServiceSettings,
    known: list[str],
    report: Progress,
    *,
    may_grant: bool,
) -> str:
    """Applies the settings, and returns a `known` secret that is or becomes valid, or else a new one.

    With `may_grant`, the operator's token grants a name that the machine lacks. Raises `CommandError`.
    """
    secrets = list(filter(None, dict.fromkeys(known)))
    valid = next((secret for secret in secrets if works(machine, secret)), "")
    if valid and not settings.has_options:
        return valid  # so that a service can change while the primary is down
    service = settings.name
    kind = service_kind(service)
    for secret in (valid,) if valid else (*secrets, new_token()):
        claim = TokenClaim(held=(HeldToken(kind, secret, is_own=True),), service=settings)
        if (result := _send(machine, claim)).ungranted:
            _grant(machine, service, machine.operator_token() if may_grant else "")
            report(f"==> Granted the name {service} to this machine, with your token")
            result = _send(machine, claim)
        if result.objection:
            raise CommandError(result.objection)
        if kind in result.accessors:
            return secret
    raise CommandError(f"The primary issues no token for {service}: first upgrade its servers")


def works(machine: Installed, secret: str) -> bool:
    """Returns True if this datacenter has the token. Raises `ApiError` if that is not known."""
    try:
        machine.client(secret).using(stale=True).acl.own_token()
    except ApiError as error:
        if error.status != 403:
            raise
        return False
    return True


def wait_for_own_tokens(machine: Installed) -> None:
    """Waits until a branch accepts the machine's agent token. Raises `ApiError` after `FIRST_CLAIM_S`.

    `setup` only chooses the secrets of a branch's machine. They become valid together when its agent claims
    them, and that needs the policies from the primary. Until then, the servers also refuse the
    branch's management token, which says nothing about its permissions.
    """
    config = machine.config
    with host.as_owner(machine.directory):
        is_branch = membership_file.read(Path(config.data_dir)).roles.is_branch(config.datacenter)
    deadline = time.monotonic() + FIRST_CLAIM_S
    while is_branch and not works(machine, machine.token(AgentTokenKind.AGENT)):
        if time.monotonic() >= deadline:
            raise ApiError(
                f"{config.datacenter} does not accept this machine's tokens. A new branch creates them"
                f" after its first contact with {config.primary_datacenter}"
            )
        time.sleep(POLL_S)


def retire(machine: Installed, secrets: set[str]) -> None:
    """Revokes tokens for good. Raises `ApiError`."""
    _send(machine, TokenClaim(retired=tuple(map(token_hash, secrets))))


def _grant(machine: Installed, service: str, token: str) -> None:
    refusal = ""
    try:
        if token:
            machine.client(token).machine.grant_services(node=machine.name, services=service)
            return
    except ApiError as error:
        if error.status != 403:
            raise
        refusal = f", and have refused to make one with your token ({error.body.strip()})"
    raise NameNotGrantedError(
        f"The servers know no grant of the name {service} to this machine{refusal}. Run `proconsul"
        f" machines grant {machine.name} {service}` where you have the management token, and repeat"
        " this command"
    )


def _send(machine: Installed, claim: TokenClaim) -> models.ClaimResult:
    with host.as_owner(machine.directory):
        certificate, key = read_identity(Path(machine.config.data_dir))
    body = msgspec.to_builtins(sign_claim(claim, certificate, key))
    return machine.agent(AgentTokenKind.AGENT_MASTER).machine.claim_tokens(body=body)
