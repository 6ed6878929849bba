"""The code in the link that `shampoo serve` prints on a developer's terminal."""

import hmac
import secrets

from shampoo_queue.util import clock

LIFETIME_SECONDS = 600


class SignInLink:
    """A random code that signs in once, within ten minutes. It exists only in this process's memory."""

    def __init__(self) -> None:
        self.code = secrets.token_urlsafe(32)
        self._expires_at = clock.now() + LIFETIME_SECONDS
        self._is_used = False

    def redeem(self, code: str) -> bool:
        """Return whether the code is correct, unused and unexpired. If so, mark it as used."""
        is_right = hmac.compare_digest(code.encode(), self.code.encode())
        if not is_right or self._is_used or clock.now() >= self._expires_at:
            return False
        self._is_used = True
        return True
