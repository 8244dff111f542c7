"""A rehearsal of production: real applications run while an operator follows the guides.

See docs/internals/rehearsal.md. `cli`, `model`, `logs` and `data` need only the standard library.
The other modules run in the virtual environment of the client program `python-applications`.
"""

# The limit for every wait. It only detects a hang, so it allows for a slow, shared machine.
WAIT_SECONDS = 120


class Failure(Exception):
    """The server, a tool or a guide broke a promise."""


def require(condition, message: str) -> None:
    if not condition:
        raise Failure(message)
