"""Find the job of a decision that was created in a thread without a job, such as one of a `ThreadPoolExecutor`.

Nothing says which job such a thread works for. But if ``future.result()`` raises the decision in a job's thread, the
frame that catches it leads back to that job. A finished coroutine's frame leads nowhere, so async jobs find none.
"""

from types import FrameType

from shampoo_queue.worker.decisions.exceptions import Decision, stray_decisions


def take_caught_under(caller: FrameType) -> list[Decision]:
    """Remove and return the decisions that have arrived in this frame, or in a function that it has called."""
    caught = [decision for decision in list(stray_decisions.values()) if _has_arrived_under(decision, caller)]
    for decision in caught:
        stray_decisions.pop(id(decision), None)
    return caught


def _has_arrived_under(decision: Exception, caller: FrameType) -> bool:
    last = decision.__traceback__
    frame = last.tb_frame if last else None
    while frame and frame is not caller:
        frame = frame.f_back
    return frame is not None
