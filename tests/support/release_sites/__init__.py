"""The scenario in which a release stores the data of a whole federation, on simulated machines.

`scripts/release_fixture.py` copies this package into a checkout of the release, and runs it there. So it may
import only what that commit has, and a change takes effect when a fixture is made.
"""
