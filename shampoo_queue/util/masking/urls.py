"""Mask the credentials of URLs, by their position."""

import re
from collections.abc import Container

from shampoo_queue.util.masking.names import MASK, PUNCTUATION

_SCHEME_END = re.compile(r"(://|:\\{1,4}/\\{1,4}/)")  # JSON may escape the slashes
_AUTHORITY = re.compile(r'[^\s"/?#]*')
_BEFORE_QUERY = re.compile(r'[^\s"?#]*')
_REST_OF_URL = re.compile(r'[^\s"]*')
_REST_OF_STRING = re.compile(r'[^"\n]*')
_PORT = r"[0-9]{1,5} | port | %[sd] | <\w*port> | \$ \w*port | \$? \{ [\w.]* (?:port|(?<=\{)) \}"  # or its placeholder
_USER_AND_COLON = rf"(?ix) [^:\[]*+ : (?! (?:{_PORT}) (?: [,:;.)\]}}>'`\\\x1b] | $ ) | $ )"
# After a name without a dot, an unusual short port is more likely the start of a password, as in `s3://ANN:7/x@bucket`.
_HOST_AND_PORT = rf"""(?ix)
    \[ [^\]]*+ \] (?: : (?:{_PORT}) )? | (?! [^:.]++ : (?! 80$ | 443$ ) [0-9]{{1,3}} $ ) [^:]++ : (?:{_PORT})
    """
# The path of these URLs has no @, so in `redis://ann:12/x@host`, what looks like a port is the start of a password.
_DATABASE_SCHEME = r"(?i)redis|valkey|sentinel|postgres|sql|mariadb|mongo|oracle|clickhouse|amqp|smtp"


def mask_url(url: str, public_options: Container[str]) -> str:
    """Mask a connection URL's credentials, and the value of every option that is not public. It may be malformed."""
    if "@" in url.partition("?")[2]:
        # Mask everything after the scheme. With an @ after a ?, the secret can be on either side of the @, as in
        # redis://:a?b@host and redis://host?password=a@b.
        return re.sub(r"(//|\?).*", rf"\1{MASK}", url, count=1, flags=re.DOTALL)
    location, separator, query = re.sub(r"//.*@", f"//{MASK}@", url, count=1, flags=re.DOTALL).partition("?")
    if not separator:
        return location
    options = "&".join(_mask_option(option, public_options) for option in query.split("&"))
    return f"{location}?{options}"


def _mask_option(option: str, public_options: Container[str]) -> str:
    name, equals, _ = option.partition("=")
    if not equals:
        return MASK
    if name in public_options and "?" not in option:
        return option
    return f"{name}={MASK}"


def mask_userinfo(text: str, *, truncated: bool) -> str:
    """Mask the user and password of each URL in a text. ``truncated`` is as for `mask_credentials`."""
    parts = _SCHEME_END.split(text)
    for index in range(2, len(parts), 2):
        is_cut = truncated and index == len(parts) - 1
        parts[index] = _mask_after_scheme(parts[index], before=parts[index - 2], truncated=is_cut)
    return "".join(parts)


def _mask_after_scheme(text: str, *, before: str, truncated: bool) -> str:
    """Mask the credentials at the start of the text between one ``://`` and the next. ``before`` ends in its scheme."""
    authority = _prefix(_AUTHORITY, text)
    if truncated and authority and authority == text:
        return MASK
    has_password = re.match(_USER_AND_COLON, authority)
    # Look for the @ in longer and longer prefixes of the text. People forget to percent-encode passwords, so the @ may
    # come after a slash, a question mark or a space.
    candidates = [authority]
    if ":" in authority and (not re.fullmatch(_HOST_AND_PORT, authority) or _ends_in_database_scheme(before)):
        candidates.append(_prefix(_BEFORE_QUERY, text))
    if has_password:
        candidates += [_prefix(_REST_OF_URL, text), _prefix(_REST_OF_STRING, text)]
    for candidate in candidates:
        if "@" in candidate:
            return MASK + text[candidate.rindex("@") :]
    if has_password:  # there is a "user:password" but no @, so the text may have been cut off before it
        return MASK + text[len(_prefix(_REST_OF_URL, text).rstrip(PUNCTUATION)) :]
    return text


def _ends_in_database_scheme(text: str) -> bool:
    scheme = re.split(r"[^\w+]", text[-40:])[-1]
    return bool(re.search(_DATABASE_SCHEME, scheme))


def _prefix(pattern: re.Pattern[str], text: str) -> str:
    match = pattern.match(text)
    return match[0] if match else ""
