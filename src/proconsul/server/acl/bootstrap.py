"""`ACL.BootstrapTokens`: the first token, and the file that allows another one.

A token for everything can be made once. If it is lost, an operator writes the reset index, which the
refusal names, to `acl-bootstrap-reset` in the leader's data directory. Then it can be made once more.
"""

import asyncio
import logging
import re
from pathlib import Path

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import raw_time
from proconsul.domain.errors import AclDisabledError, BootstrapClosedError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime import text_file
from proconsul.server.acl.checks import token_id
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import RequestError
from proconsul.state.table import TOKENS

log = logging.getLogger("proconsul.acl")

RESET_FILE = "acl-bootstrap-reset"
_NUMBER = re.compile(r"\s*\+?([0-9]{1,20})")


class AclBootstrap:
    """Makes the first token."""

    def __init__(self, system: AclSystem) -> None:
        self._system = system
        directory = system.context.config.state_dir
        self._reset_file = None if directory is None else directory / RESET_FILE

    async def bootstrap(self, request: r.ACLBootstrapRequest, _call: Call) -> t.ACLToken:
        system = self._system
        rows = self._system.rows
        # A new primary closes the bootstrap while it prepares.
        await system.context.consistent_read()
        if not system.is_primary:
            if system.context.config.agent_ca.enabled and not rows.was_written(TOKENS):
                raise RequestError(
                    "this server has no tokens, and does not know itself to be in the primary. If its"
                    " datacenter has lost its state, stop it and run `proconsul setup -from-snapshot`"
                )
            raise AclDisabledError
        reset_index = await self._allowed_by()
        secret = token_id(rows, request.bootstrap_secret, "BootstrapSecret")
        # Even if the command fails: after a restore, a file that stayed would allow another one.
        await self._remove_reset_file()
        token = management_token(system, secret, "Bootstrap Token (Global Management)")
        command = r.ACLTokenBootstrapRequest(token, reset_index)
        await system.context.apply(MessageType.ACL_BOOTSTRAP, command)
        log.info("ACL bootstrap completed")
        return rows.token_by_accessor(token.accessor_id).value or token

    async def _allowed_by(self) -> int:
        """The reset index that allows it, 0 for the first time. Raises `DomainError`."""
        is_first, reset_index = self._system.rows.can_bootstrap()
        if is_first:
            return 0
        given = 0 if self._reset_file is None else await asyncio.to_thread(_read, self._reset_file)
        if given == 0:
            raise BootstrapClosedError(f"(reset index: {reset_index})")
        if given != reset_index:
            raise RequestError(
                f"Invalid bootstrap reset index (specified {given}, reset index: {reset_index})"
            )
        return given

    async def _remove_reset_file(self) -> None:
        if self._reset_file is not None:
            try:
                await asyncio.to_thread(self._reset_file.unlink, missing_ok=True)
            except OSError as error:
                log.warning("failed to remove bootstrap file: error=%s", error)


def management_token(system: AclSystem, secret: str, description: str) -> t.ACLToken:
    """Returns a new token that may do everything. The caller stores it."""
    return t.ACLToken(
        accessor_id=token_id(system.rows, "", "AccessorID"),
        secret_id=secret,
        description=description,
        policies=[t.ACLLink(t.POLICY_MANAGEMENT_ID)],
        type=t.TYPE_MANAGEMENT,
        raw_create_time=raw_time(system.context.unix_ns()),
    ).hashed()


def _read(reset_file: Path) -> int:
    """The number in the file; 0 if there is none."""
    try:
        found = _NUMBER.match(text_file.read(reset_file))
    except FileNotFoundError:
        return 0
    except OSError as error:
        log.error("bootstrap: failed to read path: path=%s error=%s", reset_file, error)
        return 0
    if found is None:
        log.error("failed to parse bootstrap reset index path: path=%s", reset_file)
        return 0
    return int(found[1])


def endpoints(system: AclSystem) -> list[Endpoint]:
    handler = AclBootstrap(system).bootstrap
    return [
        Endpoint(
            methods.ACL_BOOTSTRAP_TOKENS,
            Cost.WRITE,
            handler,
            prepare=system.check,
            needs_token=False,
        )
    ]
