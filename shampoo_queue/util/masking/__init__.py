"""Mask credentials, for logs, stored errors, previews and search.

There are three ways: by `patterns` in any text, by position in `urls`, and by value if the secrets are `known`.
What is stored whole is masked only when it is shown: `documents` applies the patterns and `labels` to each string of a
JSON document, and `excerpts` cuts one for length. They are not imported here, because they load the contract, which
`shampoo --version` must not.

A job chooses the text, so every pattern must take linear time: a match either fails before the next place where it
could start, or succeeds and consumes all that it has read.
"""

from shampoo_queue.util.masking.known import mask_environment, mask_response, mask_url_secrets
from shampoo_queue.util.masking.names import is_secret_name
from shampoo_queue.util.masking.patterns import mask_credentials, mask_for_storage, mask_start
from shampoo_queue.util.masking.streams import StreamMasker
from shampoo_queue.util.masking.urls import mask_url

__all__ = [
    "StreamMasker",
    "is_secret_name",
    "mask_credentials",
    "mask_environment",
    "mask_for_storage",
    "mask_response",
    "mask_start",
    "mask_url",
    "mask_url_secrets",
]
