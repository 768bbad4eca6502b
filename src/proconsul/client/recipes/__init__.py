"""Watches, locks and registrations without I/O, and a driver for each of the two clients.

A recipe consists of routines. A routine is a generator that yields a call to get its response or its
`ApiError`, or a number to sleep for that many seconds.
"""
