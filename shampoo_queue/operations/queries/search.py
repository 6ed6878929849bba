"""Search and preview the payloads of listed jobs, with their credentials masked."""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from shampoo_queue import contract
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.results import JobInfo, Progress
from shampoo_queue.contract.text import parse_id_prefix
from shampoo_queue.operations.queries.job_rows import decode_progress
from shampoo_queue.operations.queries.paging import ListingStep
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.protocol import Operation, Sleep
from shampoo_queue.util import clock
from shampoo_queue.util.masking import mask_credentials

MASK_SECONDS = 0.01
"""Masking or searching payloads pauses after this long, so that a server's event loop can serve other callers."""

_PAUSE_SECONDS = 0.002
_SEARCH_STEP = 200
_MAX_SEARCH_LENGTH = 1_000
# A payload is often JSON, a delivery's body is JSON inside that, and the body may have JSON in one of its strings.
_JSON_LEVELS = 3
_STRAY_BACKSLASH = re.compile(r'\\(?!["/bfnrt]|u[0-9a-fA-F]{4})')  # one that starts none of JSON's escapes
_JSON_PUNCTUATION = "{}[],:"
_SNIPPET_LENGTH = 120
_SNIPPET_BYTES = 2_048  # read far more than is shown, because masking and collapsing whitespace shorten the text


@dataclass(frozen=True, slots=True)
class Snippet:
    """What a list shows of a job: the start of its payload on one line, with credentials masked, and its progress."""

    payload: str
    progress: Progress | None


class Pauses:
    """Interrupts long work on users' text every `MASK_SECONDS`."""

    def __init__(self) -> None:
        self._due_at = clock.now() + MASK_SECONDS

    def take_if_due(self) -> Operation[None]:
        if clock.now() >= self._due_at:
            yield Sleep(_PAUSE_SECONDS)
            self._due_at = clock.now() + MASK_SECONDS


class PayloadSearch:
    """Wraps a listing's ``read`` function, and keeps only the jobs that match a search text.

    Payloads are searched here, after their credentials are masked. If Redis filtered them first, the response time
    would reveal whether a masked secret contains the text.
    """

    def __init__(self, scope: Scope, read: Callable[[str, int], Operation[ListingStep[JobInfo]]], text: str) -> None:
        if not isinstance(text, str) or not text.strip() or len(text) > _MAX_SEARCH_LENGTH:
            raise InvalidArgument(f"search must be 1 to {_MAX_SEARCH_LENGTH:,} characters; omit it to match everything")
        self._scope = scope
        self._read = read
        self._id_prefix = parse_id_prefix(text)
        # Without a space or punctuation in the text, the layout of a payload cannot matter.
        has_layout = any(character.isspace() or character in _JSON_PUNCTUATION for character in text)
        self._normalize = _remove_layout if has_layout else str.casefold
        self._text = self._normalize(text)
        self._pauses = Pauses()
        self.searched = 0

    def read(self, cursor: str, _count: int) -> Operation[ListingStep[JobInfo]]:
        """Return the matches among the next jobs. Stop at the last job whose payload fits into one script reply."""
        now, cursor, jobs = yield from self._read(cursor, _SEARCH_STEP)
        payloads = yield from _read_masked(self._scope, list(jobs.values()), contract.limit("payload"))
        self.searched += len(payloads)
        if len(payloads) < len(jobs):
            cursor = list(jobs)[len(payloads) - 1]
        matches = {}
        for (position, job), each in zip(jobs.items(), payloads, strict=False):
            if (yield from self._matches(job, each.payload)):
                matches[position] = job
        return now, cursor, matches

    def _matches(self, job: JobInfo, payload: str) -> Operation[bool]:
        if self._id_prefix and job.job_id.startswith(self._id_prefix):
            return True
        for _ in range(_JSON_LEVELS):
            if self._text in self._normalize(payload):
                return True
            if "\\" not in payload:
                return False
            yield from self._pauses.take_if_due()
            payload = _unescape(payload)
        return self._text in self._normalize(payload)


def _remove_layout(text: str) -> str:
    """Fold case and white space, so that text from a page that indents or wraps a payload matches the stored one."""
    text = " ".join(f"<{text.casefold()}>".split())[1:-1]  # the brackets keep a space at either end
    for mark in _JSON_PUNCTUATION:
        text = text.replace(f" {mark}", mark).replace(f"{mark} ", mark)
    return text


def _unescape(text: str) -> str:
    """Decode JSON's escapes in a text that need not be valid JSON, and leave the rest of it unchanged.

    We turn the whole text into one JSON string and parse that. A call for each escape would block a server for long.
    """
    # Respell the escaped backslashes first, so that the later steps cannot mistake one for the start of an escape.
    text = text.replace(r"\\", r"\u005c")
    text = _STRAY_BACKSLASH.sub(r"\\u005c", text)
    text = text.replace(r"\"", '"').replace('"', r"\"")
    decoded: str = json.loads(f'"{text}"', strict=False)
    return decoded


def read_snippets(scope: Scope, jobs: Sequence[JobInfo]) -> Operation[dict[str, Snippet]]:
    """Return a snippet for each of a page's jobs, by ID. A job that no longer exists gets an empty snippet."""
    snippets: list[Snippet] = []
    while len(snippets) < len(jobs):
        for each in (yield from _read_masked(scope, jobs[len(snippets) :], _SNIPPET_BYTES)):
            line = " ".join(each.payload.split())
            if len(line) > _SNIPPET_LENGTH:
                line = line[: _SNIPPET_LENGTH - 1] + "…"
            snippets.append(replace(each, payload=line))
    return {job.job_id: snippet for job, snippet in zip(jobs, snippets, strict=True)}


def _read_masked(scope: Scope, jobs: Sequence[JobInfo], payload_bytes: int) -> Operation[list[Snippet]]:
    """Return the masked payloads and the progress of ``jobs``, in order.

    This makes one script call, so the list may end early. It always includes the first job.
    """
    if not jobs:
        return []
    rows = yield from run_query(scope, "job_previews", str(payload_bytes), *(job.job_id for job in jobs))
    snippets = []
    pauses = Pauses()
    for progress, start, size in rows:
        yield from pauses.take_if_due()
        truncated = len(start) < size
        payload = mask_credentials(start.decode("utf-8", "ignore"), truncated=truncated)
        if truncated:
            payload += "…"
        snippets.append(Snippet(payload, decode_progress(progress) if progress else None))
    return snippets
