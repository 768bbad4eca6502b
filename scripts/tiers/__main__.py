"""Runs tiers of tests. Further arguments go to pytest. See "Three tiers" in docs/testing.md."""

import argparse
import signal
import sys

from scripts.tiers import all_tests, stages
from scripts.tiers.plan import WAITING_JOBS


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m scripts.tiers", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("test", allow_abbrev=False)
    ci = commands.add_parser("ci", allow_abbrev=False)
    ci.add_argument("--after-test", action="store_true", help="leave out what `make test` runs")
    everything = commands.add_parser("test-all", allow_abbrev=False)
    everything.add_argument(
        "--jobs",
        type=int,
        default=WAITING_JOBS,
        help="the most waiting tests that run concurrently",
    )
    start = everything.add_mutually_exclusive_group()
    start.add_argument(
        "--since", metavar="COMMIT", help="also accept the results of this commit and later ones"
    )
    start.add_argument("--again", action="store_true", help="also run the tests that have passed")
    reports = everything.add_mutually_exclusive_group()
    reports.add_argument("--estimate", action="store_true", help="only print how long it takes")
    reports.add_argument("--summary", action="store_true", help="only print the results so far")
    reports.add_argument(
        "--save-durations", action="store_true", help="only update tests/durations.tsv"
    )
    return parser


def main() -> int:
    options, pytest_arguments = _parser().parse_known_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # `nohup` ignores it
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    try:
        if options.command == "test-all":
            return all_tests.main(options, pytest_arguments)
        is_ci = options.command == "ci"
        chosen = [] if is_ci and options.after_test else stages.of_test(pytest_arguments)
        if is_ci:
            chosen += stages.of_ci(pytest_arguments)
        return stages.run(options.command, chosen)
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
