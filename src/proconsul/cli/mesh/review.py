"""Asks the servers to review a write of intentions or config entries, and prints what they say."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from proconsul.cli import arrival
from proconsul.cli.command import err, out
from proconsul.client import ApiError, Client
from proconsul.client.models import Remark
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable

DRY_RUN = bool_flag("dry-run", "Print the servers' review of the change, and do not make it.")

_UNAVAILABLE = (404, 405, 501)
_REFUSED = (400, 403, 413)
_TIMEOUT_S = 120.0
_SPARED = (
    "Note: The open connections of a caller that has lost all access are closed. Allowed callers of\n"
    "the same service may have to connect again once, if Envoy cannot tell them apart.\n"
    "If a caller keeps some permissions, only `intention disconnect` ends its running requests."
)


type Remarks = list[Remark]
"""`NamedTuple` evaluates annotations, but not this alias. So an import of this module loads no models."""


class Reviewed(NamedTuple):
    """The servers' remarks, or the reason why there are none."""

    remarks: Remarks
    missing: str = ""
    refusal: str = ""
    """Why the write will fail. Its own error says so in the words that scripts know."""

    def lines(self) -> list[str]:
        """Returns the text for the user."""
        if reason := self.missing or self.refusal:
            return [printable(f"Warning: This change was not reviewed: {reason}")]
        lines = [
            printable(("Warning: " if row.is_warning else "") + row.text) for row in self.remarks
        ]
        return lines + [_SPARED] * any(row.kind == "closes" for row in self.remarks)

    def show(self) -> None:
        """Prints the text beside a write. Standard output stays as Consul's."""
        for line in self.lines():
            err(line)

    def refuse(self) -> None:
        """Raises `CommandError` if the write would fail."""
        if self.refusal:
            raise CommandError(_lines(self.refusal))

    def end_dry_run(self, parsed: Parsed) -> int:
        """Prints the text in place of the write, and returns the exit status. Raises `CommandError`."""
        arrival.refuse_with_dry_run(parsed)
        if self.missing:
            raise CommandError(
                f"Error: The change cannot be reviewed, and was not made: {self.missing}"
            )
        with error_prefix("Error: The servers would refuse this change"):
            self.refuse()
        for line in self.lines():
            out(line)
        out("==> This was a dry run, so nothing was changed")
        return 0


def review(
    client: Client, changes: Sequence[Mapping[str, Any]], *, is_preview: bool = False
) -> Reviewed:
    """Raises `CommandError` for a refusal that the write itself would not make, and if the servers fail."""
    try:
        body = {"Changes": changes, "IsPreview": is_preview}
        result = client.using(timeout_s=_TIMEOUT_S).config.review(body=body)
    except ApiError as error:
        if error.status in _UNAVAILABLE:
            return Reviewed([], "the agent or a server runs Consul or an older release")
        if error.status in _REFUSED:
            return Reviewed([], error.body)
        if error.status and _only_denies(changes):  # A denial may be urgent.
            return Reviewed([], error.body)
        raise
    if result.refusal and not result.is_enforced:
        raise CommandError(_lines(result.refusal))
    return Reviewed(result.remarks, refusal=result.refusal)


def _only_denies(changes: Sequence[Mapping[str, Any]]) -> bool:
    return all(change.get("Intention", {}).get("Action") == "deny" for change in changes)


def _lines(message: str) -> str:
    return "\n".join(map(printable, message.splitlines()))
