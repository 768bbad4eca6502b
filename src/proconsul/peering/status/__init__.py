"""Diagnoses peerings, for `federation status`, `mesh why`, the history and the console."""
