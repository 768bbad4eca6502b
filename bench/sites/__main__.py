"""What many sites cost, as a Markdown table of work, measurement and goal.

    .venv/bin/python -m bench.sites [topic ...]

A topic is a module of this folder with a function `measure() -> Iterable[Figure]`. Each runs in a
process of its own, so that none inherits another's heap. The exit code is 1 if a topic fails or a
goal is missed.
"""

import argparse
import importlib
import multiprocessing
import sys
import traceback
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from bench.sites.figure import Figure, print_table


def _topics() -> list[str]:
    modules = sorted(Path(__file__).parent.glob("[a-z]*.py"))
    return [path.stem for path in modules if "\ndef measure(" in path.read_text(encoding="utf-8")]


def _figures(topic: str) -> list[Figure]:
    try:
        return list(importlib.import_module(f"bench.sites.{topic}").measure())
    except Exception as error:  # noqa: BLE001 - the other topics still run
        traceback.print_exc()
        return [Figure(topic, f"failed with {type(error).__name__}", met=False)]


def _in_own_process(topic: str) -> list[Figure]:
    # The fork server, which is the default, does not import a package's __main__.
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as process:
        return process.submit(_figures, topic).result()


def main() -> int:
    known = _topics()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("topic", nargs="*", help=f"by default all: {', '.join(known)}")
    topics = parser.parse_args().topic or known
    if unknown := sorted(set(topics) - set(known)):
        parser.error(f"there is no topic {unknown[0]}; choose from {', '.join(known)}")
    return print_table((row for topic in topics for row in _in_own_process(topic)), sys.stdout)


if __name__ == "__main__":
    sys.exit(main())
