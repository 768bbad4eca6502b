"""`python -m tests.support.release_sites DIRECTORY` writes one folder there for each saved disk.

It prints the names of all that this code can store.
"""

import random
import shutil
import sys
from pathlib import Path

from proconsul.raft import journal
from tests.support.release_sites import factory, federated, names, single, vault
from tests.support.simulation.federation import Federation
from tests.support.simulation.seams import simulated_system

SCENARIOS = (
    federated.play,
    factory.play,
    single.play,
    single.set_up_only,
    single.take_over_from_consul,
)


def main(directory: Path) -> None:
    journal_bytes = journal.FILE_BYTES
    for scenario in SCENARIOS:
        machines = directory / "machines"
        machines.mkdir(parents=True)
        with simulated_system(random.Random(0)):
            # No real server would open the simulation's small journal.
            journal.FILE_BYTES = journal_bytes
            federation = Federation(machines)
            with federation.journal.recording():
                try:
                    scenario(federation, directory)
                    assert not federation.journal.crashes, federation.journal.crashes[0]
                finally:
                    federation.close()
        shutil.rmtree(machines)
    vault.write(directory / "vault")
    print(*sorted(map(names.name_of, names.everything())), sep="\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
