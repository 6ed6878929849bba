"""Read what went wrong with a try, and decide whether, and when, to try again.

A try that failed without an answer is repeated under the same request id, so that the script recognises it.
"""

from __future__ import annotations

import logging
import random
import uuid
from dataclasses import dataclass

from redis.exceptions import RedisError, ResponseError, TimeoutError

from shampoo_queue.clock import now
from shampoo_queue.contract import errors
from shampoo_queue.contract.errors import CallError, Internal, Unavailable
from shampoo_queue.storage.commands import BlockingPop, RedisRequest, ScriptCall
from shampoo_queue.transport import scripts

log = logging.getLogger("shampoo_queue")

# First words of an error that says: nothing ran, try again in a moment.
TRANSIENT_ERRORS = {
    "LOADING": "it is loading its data",
    "BUSY": "it is busy with a long script",
    "READONLY": "this node is a replica and takes no writes",
    "MASTERDOWN": "this replica has lost its primary",
    "CLUSTERDOWN": "the cluster is down",
    "TRYAGAIN": "the profile is moving to another node",
    "ASK": "the profile is moving to another node",
    "MOVED": "the profile has moved to another node",
    "NOREPLICAS": "too few replicas are connected",
    "UNBLOCKED": "it has become a replica",
    "PAUSED": "an operator paused this profile",
    "NOSCRIPT": "its scripts are flushed faster than they load",
}
# Those that waiting a moment will not mend; still no fault of the call.
PERSISTENT_ERRORS = {
    "OOM": "it is out of memory and takes no new work; claim, complete and release go on",
    "MISCONF": "it cannot save to disk and takes no writes",
    "NOAUTH": "it asks for a password",
    "WRONGPASS": "it refuses the user or password",
    "NOPERM": "the Redis user lacks a permission, which ACL LOG names",
}
# redis-py drops the first word of the errors it has a class for.
_WORD_OF_CLASS = {
    "BusyLoadingError": "LOADING",
    "ReadOnlyError": "READONLY",
    "MasterDownError": "MASTERDOWN",
    "ClusterDownError": "CLUSTERDOWN",
    "TryAgainError": "TRYAGAIN",
    "AskError": "ASK",
    "MovedError": "MOVED",
    "OutOfMemoryError": "OOM",
    "NoPermissionError": "NOPERM",
    "AuthenticationError": "WRONGPASS",
    "NoScriptError": "NOSCRIPT",
}


# What an access list says of a command inside a script, where it does not begin with NOPERM.
_STOPPED = ("The user executing the script can't", "ACL failure in script")


def error_word(error: Exception) -> str:
    """Give the first word of a server's error, the one that programs are meant to read."""
    if str(error).startswith(_STOPPED):
        return "NOPERM"
    return _WORD_OF_CLASS.get(type(error).__name__) or str(error).partition(" ")[0]


def leaves_clean(error: BaseException) -> bool:
    """Tell whether a connection is fit for the next call: its reply was read, and it leads to a primary."""
    return isinstance(error, ResponseError) and error_word(error) not in ("READONLY", "MASTERDOWN")


@dataclass(slots=True)
class Sending:
    """Whether any byte of a try may have reached the server."""

    begun: bool = False


class RetryState:
    """Decide after a failed try whether, and when, to try again; give up with the error that the caller sees.

    The time counts from the first sending, and is looked at again just before each repeat: a repeat after the server
    has forgotten the call's request id would be a second call.
    """

    def __init__(self, move: RedisRequest, seconds: float) -> None:
        self._move = move
        # What waits for a sign waits on purpose.
        self._until = now() + seconds + (move.seconds if isinstance(move, BlockingPop) else 0.0)
        self._tries = 0
        self._unknown = (
            isinstance(move, ScriptCall) and move.unanswered
        )  # of an earlier sending, when it is asked for again
        self._last: tuple[Exception, str] | None = None

    def pause(self, error: Exception, sent: bool) -> float:
        """Give the seconds to wait before the next try, or raise."""
        if not isinstance(error, RedisError | OSError):
            raise error if isinstance(error, errors.ShampooError) else self._defect(error) from error
        word = error_word(error)
        if isinstance(error, ResponseError) and word not in TRANSIENT_ERRORS and word not in PERSISTENT_ERRORS:
            raise self._refusal(error, word) from None
        answered = word in TRANSIENT_ERRORS or word in PERSISTENT_ERRORS
        self._unknown = self._unknown or (sent and not answered)
        if self._unknown and isinstance(self._move, ScriptCall):
            self._move.unanswered = True
        self._tries += 1
        self._last = (error, word)
        pause = random.uniform(0.5, 1.0) * min(1.0, 0.01 * 2.0**self._tries)
        if word in PERSISTENT_ERRORS or now() + pause > self._until:
            raise self._unavailable(error, word) from error
        return pause

    def still(self) -> None:
        """Raise when the time is over, whatever the wait itself has cost."""
        if self._last and now() > self._until:
            raise self._unavailable(*self._last) from self._last[0]

    def _refusal(self, error: Exception, word: str) -> CallError:
        kind = errors.ERRORS_BY_CODE.get(word.lower())
        if kind:
            return _refused(kind, str(error), self._move.request_id)
        return self._defect(error)

    def _defect(self, error: Exception) -> Internal:
        script = self._move.script if isinstance(self._move, ScriptCall) else None
        return _defect(script, f"{type(error).__name__}: {error}", self._move.request_id)

    def _unavailable(self, error: Exception, word: str) -> Unavailable:
        reason = TRANSIENT_ERRORS.get(word) or PERSISTENT_ERRORS.get(word)
        if reason is None:
            reason = "no answer in time" if isinstance(error, TimeoutError) else "the connection failed"
        refusal = Unavailable(reason, request_id=self._move.request_id, outcome_unknown=self._unknown)
        refusal.retryable = word not in ("NOAUTH", "WRONGPASS", "NOPERM")
        return refusal


def redis_error_code(error: Exception) -> str:
    """Return the Redis error code behind an `Unavailable`, or an empty string if the server did not reply."""
    code = error_word(error.__cause__) if isinstance(error.__cause__, Exception) else ""
    return code if code in TRANSIENT_ERRORS or code in PERSISTENT_ERRORS else ""


def _refused(kind: type[CallError], said: str, request_id: str | None) -> CallError:
    return kind(kind.details.get(said.rpartition(" ")[2], ""), request_id=request_id)


def _defect(script: str | None, said: str, request_id: str | None) -> Internal:
    """Log what went wrong under an id, and give the caller that id."""
    number = uuid.uuid4().hex[:12]
    where = scripts.script(script).locate(said) if script else "a command"
    log.error("internal error %s in %s: %s", number, where, said)
    return Internal(f"see the log for {number}", request_id=request_id, outcome_unknown=True)
