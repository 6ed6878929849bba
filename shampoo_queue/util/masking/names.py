"""The names of secret headers, fields and variables, and what stands in for their values."""

import re
from functools import lru_cache

MASK = "***"
PUNCTUATION = "\\':,)]}>"  # at the end of a secret, these belong to the text around it
TOKEN = re.compile(r"(shp_[0-9A-Za-z]{12}_)[0-9A-Za-z*]+|shp_[0-9A-Za-z_*]+")  # an access token, and its public ID

# Suffixes of the names of secret headers and fields. There are two patterns because an unquoted "name: value" is masked
# only for a header or as a whole line. Field names also occur in ordinary messages, such as "invalid token: ...".
HEADER = r"authorization|cookie|api[-_]?key|(?<!idempotency)-(?:key|token|secret|password|auth|signature)"
FIELD = rf"{HEADER}|token|secret|pass(?:word|wd|phrase)|(?<=[_;])pwd|(?<=db_)pass|(?:access|secret|private)_?key"
_SECRET_NAME = rf"(?i)(?:{FIELD})$"
# The end of a variable's name such as STRIPE_KEY, unless the word before it shows that it is only an identifier.
_IDENTIFYING_WORDS = (
    "CACHE DEDUP FOREIGN GROUP IDEMPOTENCY LOCK LOOKUP OBJECT PARTITION PRIMARY PUBLIC ROUTING SHARD SORT UNIQUE"
)
_NOT_IDENTIFYING = "".join(f"(?<!{word})" for word in _IDENTIFYING_WORDS.split())
NAME = rf"{FIELD}|(?-i:(?=_KEY){_NOT_IDENTIFYING}_KEY)"
# Words that tell a secret's copies apart. After any other word, as in TOKEN_URL, the value is seldom the secret itself.
_VARIANT = "v?[0-9]+|prod|production|live|staging|dev|test|sandbox|old|new|previous|next|fallbacks?|b64|base64"
_ONLY_VARIABLE = "_(?:pass|auth|pat)|secret_key_base|webhook(?:_url)?|connection_string"
SECRET_VARIABLE = rf"(?i)(?:{NAME}|{_ONLY_VARIABLE})s?[0-9]*+(?:_(?:{_VARIANT}))*$"


# Cached, because the webhook pump calls this for every header of every delivery.
@lru_cache(maxsize=1024)
def is_secret_name(name: str) -> bool:
    """Return whether `mask_credentials` hides the value of a header or field with this name."""
    return bool(re.search(_SECRET_NAME, name))
