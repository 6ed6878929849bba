"""The outcomes of submitted forms.

They are kept in Redis, so that any replica can show one after the redirect, and recognize a form that is sent again.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import orjson

from shampoo_queue.operations.calls.global_keys import write_global_key
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.redis_clients import Backend
from shampoo_queue.server.ui.sessions import SESSION_SECONDS, keep_newest
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text

RESULT_PATH = "/ui/result"
MAX_OUTCOMES = 200  # per principal
_WAIT_SECONDS = 10
_POLL_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a form did, or why it did nothing.

    Attributes:
        details: More sentences, such as how many jobs were skipped.
        jobs: Other jobs that need attention, each with a remark.
        parents: The failed jobs that have opened the batches of retried jobs, and need a retry too.
        address: The page that reports it. By default, that is the page that had the form.
        search_again: The address that confirms a bulk action for the jobs that it left.
        origin: The address of the jobs of a bulk action.
        batch_id: The batch that it was limited to.
        form: The path that a refused form was sent to.
        confirm: The line from which that form opens, if any. It tells apart the forms that have one path.
        typed: What the user typed into that form.
        running: A random value of the request that is still working on the form.
    """

    text: str
    details: list[str] = field(default_factory=list)
    jobs: dict[str, str] = field(default_factory=dict)
    parents: list[str] = field(default_factory=list)
    is_refusal: bool = False
    address: str = ""
    search_again: str = ""
    origin: str = ""
    batch_id: str = ""
    form: str = ""
    confirm: str = ""
    typed: dict[str, str] = field(default_factory=dict)
    running: str = ""

    @property
    def is_passing(self) -> bool:
        """Whether it only confirms a change. It then goes when its page changes, because it may no longer be true."""
        return not (self.is_refusal or self.details or self.jobs or self.parents or self.address)


def identify_submission(path: str, form: Mapping[str, str]) -> str:
    """Return the ID of a submission. Each load of a page has its own request ID, so only a repeat has the same one."""
    fields = {"request_id": secrets.token_hex(), **form}
    return hashlib.sha256(orjson.dumps([path, fields], option=orjson.OPT_SORT_KEYS)).hexdigest()[:32]


class Outcomes:
    """The outcomes of one session's forms."""

    def __init__(self, backend: Backend, user: RequestContext, csrf: str) -> None:
        self._backend = backend
        self._user = user
        self._csrf = csrf
        self._last_form_key = keys.build_key(keys.GLOBAL_PROFILE, "session", f"last-form-{user.identity.profile}")

    async def read(self, submission_id: str) -> Outcome | None:
        """Return the outcome of a submission, if it is still kept."""
        record = await self._backend.send_command("GET", self._build_key(submission_id))
        return Outcome(**orjson.loads(record)) if record else None

    async def run_once(self, submission_id: str, act: Callable[[], Awaitable[Outcome]]) -> Outcome:
        """Call ``act`` and keep its outcome. For a repeated submission, return the outcome of the first instead."""
        key = self._build_key(submission_id)
        advice = "If this message stays, the server was stopped, and may have done a part of it."
        mine = Outcome("Still working on it", [advice], address=RESULT_PATH, running=secrets.token_hex())
        await self._write(key, mine, "NX")
        # Read the record back. The reply to SET would mislead if the command was resent after a lost connection.
        first = await self.read(submission_id) or mine
        if first != mine:
            return await self._wait(submission_id, first)
        profile, client_id = self._user.identity.principal
        await keep_newest(self._backend, (f"{profile}/forms", client_id), key, MAX_OUTCOMES)
        outcome = await act()
        await self._backend.execute(write_global_key("SET", self._last_form_key, mine.running, "EX", SESSION_SECONDS))
        await self._write(key, outcome)
        return outcome

    async def read_last_form(self) -> str:
        """Return a value that changes whenever a form of any user of the profile has been carried out."""
        return decode_text(await self._backend.send_command("GET", self._last_form_key) or b"")

    async def _wait(self, submission_id: str, outcome: Outcome) -> Outcome:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_SECONDS):
                while outcome.running:
                    await asyncio.sleep(_POLL_SECONDS)
                    outcome = await self.read(submission_id) or outcome
        return outcome

    async def _write(self, key: str, outcome: Outcome, *flags: str) -> None:
        await self._backend.execute(write_global_key("SET", key, orjson.dumps(outcome), "EX", SESSION_SECONDS, *flags))

    def _build_key(self, submission_id: str) -> str:
        # The CSRF token keeps other sessions out. The prefix keeps a cookie from naming this key as its session.
        digest = hashlib.sha256(f"{self._csrf} {submission_id}".encode()).hexdigest()
        return keys.build_key(keys.GLOBAL_PROFILE, "session", f"form-{digest}")
