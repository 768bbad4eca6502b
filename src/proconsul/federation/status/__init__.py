"""Probes the routes to other datacenters, and explains what fails."""
