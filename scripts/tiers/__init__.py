"""Runs the tests of `make test`, `make ci` and `make test-all`.

One mark decides a test's tier (docs/testing.md). Selecting tests by the changed code would save little, since
nearly every test depends on nearly all of it.

`make test-all` runs batches of files as processes. One run of pytest-xdist has a single number of workers for
tests that wait and tests that compute, cannot run a test alone, and imports all tests in each worker. On two
cores, a test must tolerate nine waiting tests and two simulations beside it, or have the mark `alone`.
Durations are kept for each file, because its tests share their world.

A result belongs to a commit, or it would say nothing about a release. It is appended to a journal when its
test ends, and a later call leaves out what has passed. A resumed file starts a new world, so a test must not
depend on an earlier one.
"""
