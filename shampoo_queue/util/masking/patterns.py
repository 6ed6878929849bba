"""Recognize credentials in any text, by the names and options before them."""

import re
from collections.abc import Callable
from functools import partial

from shampoo_queue.util.masking.known import mask_environment
from shampoo_queue.util.masking.names import FIELD, HEADER, MASK, NAME, PUNCTUATION, TOKEN
from shampoo_queue.util.masking.urls import mask_userinfo

CONTEXT_CHARS = 8_192  # how much text around a cut is read, so that a credential which spans the cut is recognized

# The large patterns are strings, which `re` compiles on first use. Most commands need none of them.
_PARAMETER = r'(?P<separator>[?&#])(?P<name>[^=?&#\s"]++)=(?P<value>[^&\s"]++)'

_HINTS = re.compile(rf"""(?=[acpst-])(?:{FIELD})\\*+["']?\s*+[:=,]|bearer """)
# Names that are secret only in a URL's query. A short `code` is a country or a status, and not one of OAuth.
_SECRET_PARAMETER = rf"""(?ix)
    (?P<separator> [?&\#] )
    (?P<name>
        [^=?&\#\s"]*? (?:
            {FIELD} | signature | credentials? | session_?id | (?<!sort)(?<!idempotency) _key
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
_QUOTED_START = rf"""(?isx)
    (?P<name>
        (?! (?<=unexpected\ ) token: (?! \s*+ \\*+["'] [\w.+/-]{{16}} ) )   # a parser's token, unless it is long
        (?: (?:{NAME}) (?:\\*+["'])? \s*+ (?:=>|[:=])
          | (?:{HEADER}) \\*+["'] \s*+ , (?: \s*+ \\*+["']value\\*+["'] \s*+ : )?   # a pair, or a name and a value
        ) \s*+ (?P<list> \[ \s*+ )? b? (?P<quote> \\*+["'] )
    )
    (?! [^\w\\"']{{0,2}} (?P=quote) (?(list) \] ) )   # empty, or a symbol as in "Unexpected token: ';'"
    """
_QUOTED_END = r"(?(list) (?: (?<!\\) (?P=quote) \s*+ \] | \] [,;)}]*+ \n ) | (?<!\\) (?P=quote) ) | \Z"
_QUOTED_LINES = rf"{_QUOTED_START} .*? (?P<end> {_QUOTED_END} )"
_QUOTED_VALUE = rf"{_QUOTED_START} .*? (?P<end> {_QUOTED_END} | (?(list) (?!) | \n ) )"
_BARE_VALUE = rf"""(?ix)
    (?P<header>
        (?: authorization | cookie | (?<![\w/-]) (?!-) [\w-]*? (?:{HEADER}) )   # not /run/api-token or --tls-key
        : [ \t]*+
    ) (?! \[? b? \\*+["'] | {_CODE} )
    (?: [= ] \\*+"[^"\r\n]*+"? | [^"\r\n= ]++ | [= ] )++   # the rest of the line, or of the string around the header
    | (?P<field> (?P<word> {NAME} ) = )
        (?! \[? b? \\*+["'] | \*\*\* | [>=] | {_CODE} | (?:[a-z]*+[._]){{0,8}} (?P=word) [,)] )   # token=self.token)
        (?: (?:basic|bearer) \ )? [^\s"&]++
    | (?P<number> (?:{FIELD}) \\*+["'] \s*+ : \s*+ ) [0-9]++
    | (?P<setting> (?<![^\r\n]) [ \t]*+ [\w.-]*? (?:{NAME}) [ ]*+ [:=] [ ]++ )   # a line of a YAML or INI file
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


def mask_for_storage(text: str, *, truncated: bool = False, multiline: bool = False) -> str:
    """Like `mask_credentials`, but keep the query values whose names are not secret, and also `mask_environment`.

    A job's errors and log are all that its readers have to find a fault with, so they lose only credentials.
    With ``multiline``, a quoted secret such as a private key goes on past the end of its line, to its closing quote.
    So does a ``curl`` command, because each shell has its own way to continue a line.
    """
    return _mask(mask_environment(text), _SECRET_PARAMETER, truncated=truncated, multiline=multiline)


def mask_start(text: str, max_length: int) -> str:
    """Return the start of a text, masked for storage."""
    end = max_length + CONTEXT_CHARS
    return mask_for_storage(text[:end], truncated=len(text) > end)[:max_length]


def _mask(
    text: str,
    parameters: str,
    *,
    truncated: bool,
    multiline: bool = False,
    is_public: Callable[[str], bool] | None = None,
) -> str:
    if "shp_" in text:
        text = TOKEN.sub(lambda match: f"{match[1] or 'shp_'}{MASK}", text)
    # Search for keywords first. Most text has none, and can skip the much slower `_QUOTED_VALUE` and `_BARE_VALUE`.
    has_secret_names = "_KEY" in text or _HINTS.search(text.lower())
    if has_secret_names:
        text = re.sub(_QUOTED_LINES if multiline else _QUOTED_VALUE, rf"\g<name>{MASK}\g<end>", text)
    if "/" in text:
        text = mask_userinfo(text, truncated=truncated)
    if "?" in text or "&" in text or "#" in text:
        text = re.sub(parameters, partial(_mask_parameter, is_public=is_public), text)
    if has_secret_names:
        text = re.sub(_BARE_VALUE, rf"\g<header>\g<field>\g<number>\g<setting>\g<scheme>{MASK}", text)
    flags = re.DOTALL if multiline else 0
    if "--" in text:
        text = re.sub(_SECRET_OPTION, _mask_argument, text, flags=flags)
    if "curl" in text:
        text = re.sub(_CURL_COMMAND, lambda command: re.sub(_CURL_USER, _mask_argument, command[0]), text, flags=flags)
    if "@tcp" in text or "@unix" in text:
        text = re.sub(_GO_DSN, rf"\g<user>{MASK}", text)
    return text


def _mask_parameter(match: re.Match[str], is_public: Callable[[str], bool] | None) -> str:
    if is_public and is_public(match["name"]):
        return match[0]
    return f"{match['separator']}{match['name']}={_mask_word(match['value'])}"


def _mask_argument(match: re.Match[str]) -> str:
    if match["quote"]:
        return match["option"] + match["quote"] + MASK
    if not match["word"].rstrip(PUNCTUATION):  # such as a backslash that continues the line
        return match[0]
    return match["option"] + _mask_word(match["word"])


def _mask_word(word: str) -> str:
    """Return the mask, and the punctuation at the end of the word."""
    return MASK + word[len(word.rstrip(PUNCTUATION)) :]
