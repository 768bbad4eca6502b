"""Diagnoses peerings, for `federation status`, `mesh why`, the timeline and the console."""
