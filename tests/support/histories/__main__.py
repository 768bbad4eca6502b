"""Plays random histories in simulated federations. The exit status is 1 if one fails."""

import argparse
import io
import re
import sys
import time
from collections.abc import Iterator
from contextlib import redirect_stdout
from copy import replace

from tests.support.histories.generator import History, generate
from tests.support.histories.outcome import Outcome
from tests.support.histories.runner import play


def shrink(failed: Outcome) -> Outcome:
    """Leaves out each step and feature without which the history still fails in a similar way."""

    def symptom(outcome: Outcome) -> str:
        return re.sub(r"\w*\d", "", outcome.failure)[:40]

    for part in ("steps", "features"):
        for index in reversed(range(len(getattr(failed.history, part)))):
            items = getattr(failed.history, part)
            shorter = play(replace(failed.history, **{part: items[:index] + items[index + 1 :]}))
            if symptom(shorter) == symptom(failed):
                failed = shorter
    return failed


def _histories(arguments: list[str], *, is_plain: bool) -> Iterator[History]:
    for text in arguments:
        if seeds := re.fullmatch(r"(\d+)(?:\+(\d+))?", text):
            plain = (generate(int(seeds[1]) + n) for n in range(int(seeds[2] or 1)))
            yield from plain if is_plain else map(History.with_random_features, plain)
        else:
            yield History.parse(text)


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.support.histories", description=__doc__)
    parser.add_argument("histories", nargs="+", help="SEED, SEED+COUNT, or the text of a history")
    parser.add_argument("--shrink", action="store_true", help="shorten the histories that fail")
    parser.add_argument("--plain", action="store_true", help="draw no optional features for seeds")
    options = parser.parse_args()
    failures = 0
    for history in _histories(options.histories, is_plain=options.plain):
        started = time.process_time()
        with redirect_stdout(io.StringIO()):  # An agent prints while it waits for an address.
            outcome = play(history)
        print(
            f"seed {history.seed}: {'FAILED' if outcome.failure else 'passed'} in"
            f" {time.process_time() - started:.1f} s of CPU, {outcome.refused} steps refused,"
            f" {outcome.impossible} impossible, {outcome.counts},"
            f" excuses: {', '.join(outcome.excuses) or 'none'},"
            f" {outcome.switches} detours timed, {outcome.lasting} links left broken,"
            f" features: {', '.join(history.features) or 'none'},"
            f" remedies: {', '.join(outcome.remedies) or 'none'}",
            flush=True,
        )
        if outcome.failure:
            failures += 1
            print((shrink(outcome) if options.shrink else outcome).report(), flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
