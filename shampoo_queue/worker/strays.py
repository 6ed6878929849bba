"""Keep the decisions that are created in a thread without a job, such as one of a `ThreadPoolExecutor`.

Nothing says which job such a thread works for. But if ``future.result()`` raises the decision in a job's thread, the
frame that catches it leads back to that job. A finished coroutine's frame leads nowhere, so async jobs find none.
"""

import threading
from collections import OrderedDict
from types import FrameType
from typing import Any

MAX_STRAYS = 100  # each holds the frames of its traceback, and some never reach a job

kept: OrderedDict[int, Any] = OrderedDict()  # by `id`, oldest first


def keep(decision: Exception) -> None:
    """Keep a new decision, unless the main thread creates it, as for a module's constant that all jobs share."""
    if threading.current_thread() is threading.main_thread():
        return
    kept[id(decision)] = decision
    if len(kept) > MAX_STRAYS:
        kept.popitem(last=False)


def take_caught_under(caller: FrameType) -> list[Any]:
    """Remove and return the decisions that have arrived in this frame, or in a function that it has called."""
    caught = [decision for decision in list(kept.values()) if _has_arrived_under(decision, caller)]
    for decision in caught:
        kept.pop(id(decision), None)
    return caught


def _has_arrived_under(decision: Exception, caller: FrameType) -> bool:
    last = decision.__traceback__
    frame = last.tb_frame if last else None
    while frame and frame is not caller:
        frame = frame.f_back
    return frame is not None
