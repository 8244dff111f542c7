"""Shared by the Python programs: prints a transcript to standard output, one JSON object per line."""

import json


def text(value):
    """Converts a reply to JSON-compatible values. Sets and dictionaries are sorted."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, (set, frozenset)):
        return sorted((text(item) for item in value), key=str)
    if isinstance(value, dict):
        return {str(text(key)): text(item) for key, item in sorted(value.items(), key=lambda pair: str(text(pair[0])))}
    if isinstance(value, (list, tuple)):
        return [text(item) for item in value]
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    return str(value)


def say(step, reply=None):
    print(json.dumps({"step": step, "reply": text(reply)}), flush=True)


def attempt(step, call, *arguments, **options):
    """Records the reply of a call, or the class and message of its error."""
    try:
        reply = call(*arguments, **options)
    except Exception as error:  # the exception's type is part of the transcript
        reply = f"{type(error).__name__}: {error}"
    say(step, reply)


def done():
    print('{"step": "done"}', flush=True)
