"""The pytest plugin, for the tests of other projects and for our own."""
