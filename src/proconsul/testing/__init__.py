"""Tools for tests, also for those of other projects."""
