"""Mask a text that arrives in pieces, such as a command's output."""

from shampoo_queue.util.masking.known import list_environment_secrets, mask_environment
from shampoo_queue.util.masking.names import MASK
from shampoo_queue.util.masking.patterns import CONTEXT_CHARS, mask_for_storage


class StreamMasker:
    """Masks a stream for storage as it arrives, even if a credential is split between two pieces.

    An unfinished line is passed on too, up to the first character that may yet turn out to belong to a credential.
    """

    _CONTINUATION = "x1" * 8 + ":x@tcp"  # completes any token, and the user and password of any URL or DSN

    def __init__(self) -> None:
        self._line = ""  # the unfinished line, unmasked
        self._passed = ""  # what has been returned for it

    def feed(self, text: str, *, final: bool = False) -> str:
        """Return the masked text that can be passed on now. ``final`` ends the stream."""
        text = self._line + text
        line_start = len(text) if final else max(text.rfind("\n"), text.rfind("\r")) + 1
        self._line = text[line_start:]
        certain = self._mask_unfinished_line()
        masked = mask_for_storage(text[:line_start]) + certain
        new = masked[_count_common(masked, self._passed) :]
        if len(self._line) > 2 * CONTEXT_CHARS:
            self._line = self._line[-CONTEXT_CHARS:]
            certain = self._mask_unfinished_line()
        self._passed = certain
        return new

    def _mask_unfinished_line(self) -> str:
        line = _drop_start_of_secret(mask_environment(self._line))
        masked = mask_for_storage(line)
        certain = _count_common(masked, mask_for_storage(line + self._CONTINUATION))
        if masked != line and masked.endswith(MASK, 0, certain):  # `token=No` may yet become `token=None`
            certain -= len(MASK)
        # Hold back less than `feed` keeps of a long line, or that text would be lost.
        return masked[:certain] if len(masked) - certain < CONTEXT_CHARS // 2 else masked


def _drop_start_of_secret(line: str) -> str:
    """Return a line without an end that more text could turn into one of the environment's secrets."""
    end = len(line)
    for secret in list_environment_secrets():
        start = line.find(secret[0], max(len(line) - len(secret), 0))
        while start >= 0 and not secret.startswith(line[start:]):
            start = line.find(secret[0], start + 1)
        if start >= 0:
            end = min(end, start)
    return line[:end]


def _count_common(first: str, second: str) -> int:
    """Return how many characters two texts share at their start."""
    shorter, longer = sorted((first, second), key=len)
    if longer.startswith(shorter):
        return len(shorter)
    return next(index for index, character in enumerate(shorter) if character != longer[index])
