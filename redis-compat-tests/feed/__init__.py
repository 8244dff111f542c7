"""Tests change feeds with real clients. This is the mode `feed` of run.py; see README.md."""

STREAM, PREFIX = "changes", "item:"


class Failure(Exception):
    """A guarantee does not hold."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)
