"""Keeps the validator of each auth method, and with it the keys of its issuer."""

from proconsul.domain.acl.types import ACLAuthMethod
from proconsul.runtime.workers import compute, load
from proconsul.server.context import ServerContext
from proconsul.state.table import AUTH_METHODS
lazy from proconsul.acl.auth.validators import Validator, build_validator


class ValidatorCache:
    """Builds validators on first use. Every write of an auth method discards its cached keys."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._entries: dict[str, tuple[ACLAuthMethod, Validator]] = {}

    async def build(self, method: ACLAuthMethod) -> Validator:
        """Returns a new validator without caching it. Raises `DomainError` if the method is invalid."""
        await load("proconsul.acl.auth.validators")
        return await compute(build_validator, method, self._context.spawn)

    async def get(self, method: ACLAuthMethod) -> Validator:
        """Returns the validator of a stored method. Raises `DomainError` if the method is invalid."""
        if cached := self._find(method):
            return cached
        built = await self.build(method)
        validator = self._find(method) or built  # concurrent logins must share one
        rows = self._context.store.acl
        self._entries = {
            name: entry
            for name, entry in self._entries.items()
            if rows.by_name(AUTH_METHODS, name).value
        }
        self._entries[method.name] = method, validator
        return validator

    def _find(self, method: ACLAuthMethod) -> Validator | None:
        entry = self._entries.get(method.name)
        return entry[1] if entry and entry[0] == method else None
