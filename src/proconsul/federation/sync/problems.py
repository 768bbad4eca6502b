"""Reports the copied entries and intentions that lack their effect in this site."""

import logging
from collections.abc import Sequence
from itertools import islice

from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import CANNOT_APPLY, NAMES_PER_LINE
from proconsul.state.export_graph import unsafe_chains


def warn_of_exports(context: ServerContext, log: logging.Logger) -> None:
    """Logs the exported services that the primary's entries have made unreachable for peers."""
    for _, problem in islice(unsafe_chains(context.store.tables), NAMES_PER_LINE):
        log.warning(
            "%s, so peers cannot call it. Change its service-resolver, or stop exporting it",
            problem,
        )


def unsupported_message(parts: Sequence[str]) -> str:
    """Returns the error for the kinds and fields of copied entries that have no effect here."""
    return (
        f"proconsul stores but {CANNOT_APPLY} {len(parts)} of the config entries or their "
        f"fields: {'; '.join(parts[:NAMES_PER_LINE])}"
    )


def denials_message(problems: Sequence[str]) -> str:
    """Returns the error for the entries that were stored as denials, given the reason for each."""
    return (
        f"{CANNOT_APPLY} {len(problems)} of the service-intentions, whose conditional sources are "
        f"denied here: {'; '.join(problems[:NAMES_PER_LINE])}"
    )
