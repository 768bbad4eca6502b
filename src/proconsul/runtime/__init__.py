"""Concurrency and resources of the process: the scheduler, budgets, workers, tasks and clocks."""
