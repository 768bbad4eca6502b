"""Calls services until its input closes: `python caller.py ADDRESS...`.

Each call resolves the name, opens a new connection, and is not retried. It prints the number of calls per
address and result, as JSON. It runs in pods, so it imports only the standard library.
"""

import http.client
import json
import sys
import threading
import time
from collections import Counter
from contextlib import closing


def call_repeatedly(address: str, results: Counter[str], stop: threading.Event) -> None:
    while not stop.wait(0.2):
        started = time.monotonic()
        try:
            with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
                connection.request("GET", "/")
                results[json.load(connection.getresponse())["name"]] += 1
        except (OSError, ValueError, http.client.HTTPException) as error:
            results[f"{time.strftime('%X')} {error!r}"] += 1
        if (seconds := time.monotonic() - started) > 2:
            print(f"[measured] a call of {address} took {seconds:.1f} s", file=sys.stderr)


def main() -> None:
    stop = threading.Event()
    results = {address: Counter[str]() for address in sys.argv[1:]}
    threads = [
        threading.Thread(target=call_repeatedly, args=(*row, stop)) for row in results.items()
    ]
    for thread in threads:
        thread.start()
    print("calling", flush=True)
    sys.stdin.read()
    stop.set()
    for thread in threads:
        thread.join()
    print(json.dumps(results))


if __name__ == "__main__":
    main()
