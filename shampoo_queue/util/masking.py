"""Mask credentials, for logs, stored errors, previews and search.

There are three ways: by patterns in any text, by position in a connection URL, and by value if the secrets are known.

A job chooses the text, so every pattern must take linear time: a match either fails before the next place where it
could start, or succeeds and consumes all that it has read.
"""

import json
import os
import re
from collections.abc import Callable, Container, Iterable
from functools import lru_cache, partial
from typing import AnyStr
from urllib.parse import quote, unquote

MASK = "***"
MIN_SECRET_CHARS = 12  # a shorter value of an environment variable could also be an ordinary word
CONTEXT_CHARS = 8_192  # how much text around a cut is read, so that a credential which spans the cut is recognized
# These two limits bound the search for known secrets in a response. The search blocks the event loop, and its cost can
# grow with the response's length times the secret's length.
SEARCHED_BYTES = 8192  # how much of a response is searched
HEAD_BYTES = 64  # how much of a secret is searched for; the rest is compared only where this part is found

# The large patterns are strings, which `re` compiles on first use. Most commands need none of them.
_TOKEN = re.compile(r"(shp_[0-9A-Za-z]{12}_)[0-9A-Za-z*]+|shp_[0-9A-Za-z_*]+")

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
_PARAMETER = r'(?P<separator>[?&#])(?P<name>[^=?&#\s"]++)=(?P<value>[^&\s"]++)'
_PUNCTUATION = "\\':,)]}>"

# Suffixes of the names of secret headers and fields. There are two patterns because an unquoted "name: value" is masked
# only for a header or as a whole line. Field names also occur in ordinary messages, such as "invalid token: ...".
_HEADER = r"authorization|cookie|api[-_]?key|(?<!idempotency)-(?:key|token|secret|password|auth|signature)"
_FIELD = rf"{_HEADER}|token|secret|pass(?:word|wd|phrase)|(?<=[_;])pwd|(?<=db_)pass|(?:access|secret|private)_?key"
_SECRET_NAME = rf"(?i)(?:{_FIELD})$"
# The end of a variable's name such as STRIPE_KEY, unless the word before it shows that it is only an identifier.
_IDENTIFYING_WORDS = (
    "CACHE DEDUP FOREIGN GROUP IDEMPOTENCY LOCK LOOKUP OBJECT PARTITION PRIMARY PUBLIC ROUTING SHARD SORT UNIQUE"
)
_NOT_IDENTIFYING = "".join(f"(?<!{word})" for word in _IDENTIFYING_WORDS.split())
_NAME = rf"{_FIELD}|(?-i:(?=_KEY){_NOT_IDENTIFYING}_KEY)"
# Words that tell a secret's copies apart. After any other word, as in TOKEN_URL, the value is seldom the secret itself.
_VARIANT = "v?[0-9]+|prod|production|live|staging|dev|test|sandbox|old|new|previous|next|fallbacks?|b64|base64"
_SECRET_VARIABLE = rf"(?i)(?:{_NAME}|_(?:pass|auth|pat)|secret_key_base)s?[0-9]*+(?:_(?:{_VARIANT}))*$"
_HINTS = re.compile(rf"""(?=[acpst-])(?:{_FIELD})\\*+["']?\s*+[:=,]|bearer """)
# Names that are secret only in a URL's query. A short `code` is a country or a status, and not one of OAuth.
_SECRET_PARAMETER = rf"""(?ix)
    (?P<separator> [?&\#] )
    (?P<name>
        [^=?&\#\s"]*? (?:
            {_FIELD} | signature | credentials? | session_?id | (?<!sort)(?<!idempotency) _key
            | (?<![a-z]) (?: auth | pass | pwd | sig | sas | jwt | hmac | otp | sid | session | ticket )
        ) \]?
        | (?:amp;)? (?: key | code (?= =[^&\s"]{{6}} ) )
    )
    = (?P<value> [^&\s"]++ )
    """
# What source code has in place of a value. Tracebacks and the output of tests and compilers quote such code.
_CODE = r"""
    (?: (?-i: None | null | nil | undefined | [Tt]rue | [Ff]alse | &?str | bytes | [Ss]tring | Optional\[str\]
            | \$ [A-Z_]++ | \$? \{ [A-Za-z_.]++ \} )
        (?: [,;)'`] | (?![^\s"]) )
      | [a-z_.]++ (?: \(\) | [(\[] ["'] )   # a call or a lookup
    )
"""
_QUOTED_VALUE = rf"""(?isx)
    (?P<name>
        (?! (?<=unexpected\ ) token: (?! \s*+ \\*+["'] [\w.+/-]{{16}} ) )   # a parser's token, unless it is long
        (?: (?:{_NAME}) (?:\\*+["'])? \s*+ (?:=>|[:=])
          | (?:{_HEADER}) \\*+["'] \s*+ , (?: \s*+ \\*+["']value\\*+["'] \s*+ : )?   # a pair, or a name and a value
        ) \s*+ (?P<list> \[ \s*+ )? b? (?P<quote> \\*+["'] )
    )
    (?! [^\w\\"']{{0,2}} (?P=quote) (?(list) \] ) )   # empty, or a symbol as in "Unexpected token: ';'"
    .*? (?P<end>
        (?(list) (?: (?<!\\) (?P=quote) \s*+ \] | \] [,;)}}]*+ \n ) | (?: (?<!\\) (?P=quote) | \n ) ) | \Z
    )
    """
_BARE_VALUE = rf"""(?ix)
    (?P<header>
        (?: authorization | cookie | (?<![\w/-]) (?!-) [\w-]*? (?:{_HEADER}) )   # not /run/api-token or --tls-key
        : [ \t]*+
    ) (?! \[? b? \\*+["'] | {_CODE} ) (?: =\\*+"[^"\r\n]*+"? | [^"\r\n=]++ | = )++
    | (?P<field> (?P<word> {_NAME} ) = )
        (?! \[? b? \\*+["'] | \*\*\* | [>=] | {_CODE} | (?:[a-z]*+[._]){{0,8}} (?P=word) [,)] )   # token=self.token)
        (?: (?:basic|bearer) \ )? [^\s"&]++
    | (?P<number> (?:{_FIELD}) \\*+["'] \s*+ : \s*+ ) [0-9]++
    | (?P<setting> (?<![^\r\n]) [ \t]*+ [\w.-]*? (?:{_NAME}) [ ]*+ [:=] [ ]++ )   # a line of a YAML or INI file
        (?= \S*? [0-9] ) (?= \S*? [a-z] ) [^\s"'.,()\[\]{{}}]++ (?![^\r\n])   # letters and digits, and not code
    | (?P<scheme> \b bearer \ ) [\w.~+/=-]{{16,}}+
    """

# The value of an option in a command line, unless it is a variable.
_QUOTE = r"""\\{0,3} ["']"""
_ARGUMENT = rf"""
    (?! (?:{_QUOTE})? {_CODE} )
    (?: (?P<quote> {_QUOTE} ) (?=\S) (?: \\(?P=quote) | (?!(?P=quote)) . )++ | (?P<word> [^\s"]++ ) )
"""
# What follows an option's name in a sentence or in a help text.
_PROSE = """
    is | are | was | and | or | to | for | with | without | in | on | if | when | as | not | must | may | can | cannot
    | has | does | needs | requires | takes | expects | instead | via | option | flag | argument | value
    | required | missing | invalid | expired | given | provided | specified
    | TEXT | VALUE | PASSWORD | TOKEN
"""
_SECRET_OPTION = rf"""(?x)
    (?P<option>
        -- (?<![\w-]--) (?! no- | ask- ) (?:\w++-)*?
        (?: pass(?:word|wd|phrase) | token | secret | (?:api|access|secret)-?key ) [ ]   # a help text has more spaces
    )
    (?! [-<\[(=] | (?:{_PROSE}) [,.:;\])]? (?!\S) ) {_ARGUMENT}
    """
# A header's name also occurs in messages, as in "invalid api_key: the key has expired". These tell words from values.
_COMMON_WORD = rf"""(?x) (?<!\S) (?:
    {_PROSE} | an? | the | this | that | it | your? | no | of | by | at | from | be | been | have | should | too
    | please | check | denied | failed | found | unknown | revoked | rejected | wrong | incorrect | empty | lacks
) [,.:;!)]*+ (?!\S)"""
_COMPLAINT = r"(?i)\b(?:invalid|bad|wrong|incorrect|missing|unknown|expired|failed)[ ]\Z"
_FIRST_WORD = r"\(?(?:[A-Z]{2,4}|[A-Za-z][a-z']{0,9})[,.:;]?"
_LIKE_CREDENTIAL = r"(?!\W*\w+://)(?:.*=|\S{16}|(?=.*[0-9])(?=.*[A-Za-z])\S{7}|.*[0-9]{6})"
# Other programs have a `-u` too, so it is searched for only from `curl` to the end of that command.
_CURL_COMMAND = r"(?x) \bcurl\b (?: \\\n | (?! [|&;] [ ]++ [\w./-]++ [ ] ) . )*+"
_CURL_USER = rf"""(?x)
    (?P<option> (?<![^\s"']) (?: (?: -[a-zA-Z]*[uU] | --(?:proxy-)?user ) (?: [ ]++ | = | {_QUOTE} , [ ]*+ ) | -u ) )
    (?= (?:{_QUOTE})? [^\s:"']*+ : (?! {_CODE} ) ) {_ARGUMENT}
    """
# The address of a MySQL database in Go, as in user:password@tcp(host:3306)/shop.
_GO_DSN = r"""(?x)
    (?P<user> (?<![^\s"]) [^\s":]*+ : ) (?! \\*+/\\*+/ | %[sv]@ ) [^\s"]+ (?= @ (?:tcp[46]?|unix) (?:\(|\Z) )
    """


def mask_credentials(text: str, *, truncated: bool = False, is_public: Callable[[str], bool] | None = None) -> str:
    """Replace credentials with ``***``, in linear time.

    This covers the user, password and query values of URLs, access tokens, ``curl -u``, and the values of headers,
    fields and options with names such as ``Authorization``, ``Cookie``, ``STRIPE_KEY`` or ``--password``. The text may
    be plain, JSON, JSON within JSON or a Python ``repr``, and may end in the middle of a value. A secret in a URL's
    path is not recognized.

    Args:
        truncated: The text is the start of a longer one. What looks like a host at its very end is then masked too,
            because it may be a user name or password.
        is_public: Returns whether the query parameter with this name may keep its value.
    """
    return _mask(text, _PARAMETER, truncated=truncated, is_public=is_public)


def mask_for_storage(text: str, *, truncated: bool = False) -> str:
    """Like `mask_credentials`, but keep the query values whose names are not secret, and also `mask_environment`.

    A job's errors and log are all that its readers have to find a fault with, so they lose only credentials.
    """
    return _mask(mask_environment(text), _SECRET_PARAMETER, truncated=truncated)


def mask_environment(text: str) -> str:
    """Mask the values of this process's environment variables whose names are secret."""
    if len(text) >= MIN_SECRET_CHARS:
        for secret in _list_environment_secrets():
            text = text.replace(secret, MASK)
    return text


def _list_environment_secrets() -> list[str]:
    """Read the environment each time, because an application may load a `.env` file at any point."""
    return _list_forms(tuple(os.environ.get(name, "") for name in _select_secret_names(tuple(os.environ))))


@lru_cache(maxsize=1)
def _select_secret_names(names: tuple[str, ...]) -> list[str]:
    return [name for name in names if re.search(_SECRET_VARIABLE, name)]


@lru_cache(maxsize=1)
def _list_forms(values: tuple[str, ...]) -> list[str]:
    """Return the ways in which these secrets can appear in a text, longest first. A log may get a key line by line."""
    forms: set[str] = set()
    for value in values:
        for part in map(str.strip, [value, *value.splitlines()]):
            if len(part) >= MIN_SECRET_CHARS and not _TOKEN.fullmatch(part):  # `_mask` keeps a token's ID
                forms |= {part, json.dumps(part)[1:-1], repr(part)[1:-1], quote(os.fsencode(part), safe="")}
    return sorted(forms, key=len, reverse=True)


def mask_start(text: str, max_length: int) -> str:
    """Return the start of a text, masked for storage."""
    end = max_length + CONTEXT_CHARS
    return mask_for_storage(text[:end], truncated=len(text) > end)[:max_length]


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


def mask_url_secrets(text: str, url: str) -> str:
    """Mask a connection URL's secrets wherever they appear in a text, percent-encoded or not."""
    location, _, query = url.partition(";sentinel://")[0].partition("://")[2].partition("?")
    credentials = location.rpartition("@")[0]
    secrets = [credentials, credentials.partition(":")[2]]
    for option in query.split("&"):
        name, _, value = option.partition("=")
        if re.search("pass|secret|token", name, re.IGNORECASE):
            secrets.append(value)
    for secret in filter(None, secrets):
        text = _replace_secrets(text, (secret, unquote(secret)), MASK)
    return text


def mask_response(body: bytes, secrets: Iterable[bytes]) -> bytes:
    """Return the start of an HTTP response's body, with the secrets masked in this order."""
    text = _replace_secrets(body[:SEARCHED_BYTES], secrets, MASK.encode())
    if len(body) > SEARCHED_BYTES:
        # Drop the end too. Truncating the body may have left the start of a secret there, too short to be found.
        return text[:-HEAD_BYTES]
    return text


def _replace_secrets[AnyStr: (bytes, str)](text: AnyStr, secrets: Iterable[AnyStr], mask: AnyStr) -> AnyStr:
    for secret in secrets:
        head = secret[:HEAD_BYTES]
        start = text.find(head)
        while start >= 0:
            end = start + len(secret)
            if secret.startswith(text[start:end]):  # the whole secret, or its start if the text ends within it
                text = text[:start] + mask + text[end:]
                start = text.find(head, start + len(mask))
            else:
                start = text.find(head, start + len(head))
    return text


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
    for secret in _list_environment_secrets():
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


def _mask(text: str, parameters: str, *, truncated: bool, is_public: Callable[[str], bool] | None = None) -> str:
    if "shp_" in text:
        text = _TOKEN.sub(lambda match: f"{match[1] or 'shp_'}{MASK}", text)
    # Search for keywords first. Most text has none, and can skip the much slower `_QUOTED_VALUE` and `_BARE_VALUE`.
    has_secret_names = "_KEY" in text or _HINTS.search(text.lower())
    if has_secret_names:
        text = re.sub(_QUOTED_VALUE, rf"\g<name>{MASK}\g<end>", text)
    if "/" in text:
        parts = _SCHEME_END.split(text)
        for index in range(2, len(parts), 2):
            is_cut = truncated and index == len(parts) - 1
            parts[index] = _mask_userinfo(parts[index], before=parts[index - 2], truncated=is_cut)
        text = "".join(parts)
    if "?" in text or "&" in text or "#" in text:
        text = re.sub(parameters, partial(_mask_parameter, is_public=is_public), text)
    if has_secret_names:
        text = re.sub(_BARE_VALUE, _mask_bare_value, text)
    if "--" in text:
        text = re.sub(_SECRET_OPTION, _mask_argument, text)
    if "curl" in text:
        text = re.sub(_CURL_COMMAND, lambda command: re.sub(_CURL_USER, _mask_argument, command[0]), text)
    if "@tcp" in text or "@unix" in text:
        text = re.sub(_GO_DSN, rf"\g<user>{MASK}", text)
    return text


# Cached, because the webhook pump calls this for every header of every delivery.
@lru_cache(maxsize=1024)
def is_secret_name(name: str) -> bool:
    """Return whether `mask_credentials` hides the value of a header or field with this name."""
    return bool(re.search(_SECRET_NAME, name))


def _mask_userinfo(text: str, *, before: str, truncated: bool) -> str:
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
        return MASK + text[len(_prefix(_REST_OF_URL, text).rstrip(_PUNCTUATION)) :]
    return text


def _ends_in_database_scheme(text: str) -> bool:
    scheme = re.split(r"[^\w+]", text[-40:])[-1]
    return bool(re.search(_DATABASE_SCHEME, scheme))


def _mask_bare_value(match: re.Match[str]) -> str:
    header = match["header"]
    if not header:
        return match.expand(rf"\g<field>\g<number>\g<setting>\g<scheme>{MASK}")
    value = match[0][len(header) :]
    # A password can consist of words, and so can the value in a list of cookies.
    if "password" in header.lower() or re.match(r"[^\s=]++=[^\s=]", value):
        return header + MASK
    starts_sentence = bool(re.match(_COMMON_WORD, value.lower().removeprefix("key ")))
    has_scheme = "authorization" in header.lower() and not starts_sentence  # as in "Token abc was rejected"
    if re.search(_COMPLAINT, match.string[max(match.start() - 12, 0) : match.start()]):
        is_sentence = starts_sentence or " " in value.strip()
    else:  # this is probably a real header, whose value comes first
        is_sentence = starts_sentence or (has_scheme and bool(re.search(_COMMON_WORD, value)))
    return header + (_mask_sentence(value, has_scheme=has_scheme) if is_sentence else MASK)


def _mask_sentence(sentence: str, *, has_scheme: bool) -> str:
    """Mask the words that may be credentials in the text after a header's name."""
    parts = re.split("( +)", sentence)  # the words are at the even positions
    for position, word in enumerate(words := parts[::2]):
        previous = words[position - 1] if position else ""
        follows_name = previous.endswith(":") and is_secret_name(previous[-40:-1])
        if follows_name or previous.lower() in ("basic", "bearer") or (has_scheme and position == 1):
            is_secret = word.lower() not in ("token", "basic", "bearer") and not re.match(_COMMON_WORD, word)
        elif not position:
            is_secret = not re.fullmatch(_FIRST_WORD, word)
        else:
            is_secret = bool(re.match(_LIKE_CREDENTIAL, word))
        if is_secret and word:
            parts[2 * position] = _mask_word(word)
    return "".join(parts)


def _prefix(pattern: re.Pattern[str], text: str) -> str:
    match = pattern.match(text)
    return match[0] if match else ""


def _mask_parameter(match: re.Match[str], is_public: Callable[[str], bool] | None) -> str:
    if is_public and is_public(match["name"]):
        return match[0]
    return f"{match['separator']}{match['name']}={_mask_word(match['value'])}"


def _mask_argument(match: re.Match[str]) -> str:
    if match["quote"]:
        return match["option"] + match["quote"] + MASK
    if not match["word"].rstrip(_PUNCTUATION):  # such as a backslash that continues the line
        return match[0]
    return match["option"] + _mask_word(match["word"])


def _mask_word(word: str) -> str:
    """Return the mask, and the punctuation at the end of the word."""
    return MASK + word[len(word.rstrip(_PUNCTUATION)) :]
