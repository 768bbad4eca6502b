"""The flag `-wait` of the commands that run as services, and start together with their agent."""

from proconsul.cli.command import err
from proconsul.client.startup_retry import StartupRetry
from proconsul.config.goflags import Parsed, duration_flag

WAIT_S = 120.0
WAIT_FLAG = duration_flag(
    "wait",
    "How long to wait at the start for an agent, a leader or a token that is missing. 0 fails"
    " immediately.",
    WAIT_S,
)


def startup_retry(parsed: Parsed, *, permissions_may_come: bool = False) -> StartupRetry:
    """Returns the retry for `WAIT_FLAG`, which reports on standard error."""
    return StartupRetry(parsed["wait"], err, permissions_may_come=permissions_may_come)
