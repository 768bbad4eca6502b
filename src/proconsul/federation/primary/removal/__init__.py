"""Removes a datacenter from the federation, and keeps it out."""
