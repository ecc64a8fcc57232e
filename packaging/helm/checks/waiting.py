"""Conditions with deadlines."""

import time
from collections.abc import Callable

# Generous, for machines that compile at the same time.
PATIENCE_SECONDS = 240
PAUSE_SECONDS = 0.2


def until[T](what: str, condition: Callable[[], T | None]) -> T:
    """Returns the first true result. A server that does not answer yet counts as false."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    last: object = None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except OSError as error:
            last = error
        time.sleep(PAUSE_SECONDS)
    raise AssertionError(f"not within {PATIENCE_SECONDS} s: {what}" + (f" ({last})" if last else ""))
