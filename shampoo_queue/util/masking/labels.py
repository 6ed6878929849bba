"""Find the passwords in a text for people, by the label before them.

This takes any word for a password, as in "invalid password: try again". So it is only for showing a text that is stored
whole, and never for errors and logs.
"""

import re
from collections.abc import Iterator

from shampoo_queue.util.masking.spans import Span

_MARKS = "*_~`'\"\\[](){}«»‹›\u2018\u2019\u201a“”„「」"  # Markdown, quotes and brackets
_MARKUP = rf"""
    &(?: nbsp | quot | apos | [lr][sda]quo | \#x?[0-9a-f]{{1,6}} ); | </[\w:-]++> | \[/?[biu]\] | \x1b\[[0-9;]*+m
    | [{re.escape(_MARKS)}\u200b-\u200f\u2060\ufeff] | [^\S\r\n]
    """
# A tag without attributes must be a known one, because <hunter2> may be the password.
_OPENING_TAG = r"""
    < (?: [abiupqs] | big | blockquote | br | center | code | d[dt] | div | em | font | h[1-6] | ins | kbd | label | li
        | mark | [ou]l | pre | samp | small | span | strong | su[bp] | t[dhrt] | var
        | [\w:-]++ (?= [ ] ) ) (?: [ /] [^<>\r\n]*+ )? >
    """
_SEPARATOR = r"[-\u2013\u2014=>→:|]++ (?= [ \t] ) | \|"
_COLON = rf"(?: {_MARKUP} )*+ [:\uff1a]"
_LABEL = rf"pass (?: word | wd | (?P<phrase> phrase ) ) {_COLON}"
_ANOTHER_LABEL = rf"pass (?: word | wd | phrase ) {_COLON}"
_MASKED = r"""["'] \*\*\* ["']"""  # as in the error of a failed step
_END_OF_WORD = rf"""</[\w:-]++> | <br\b | ["'] [,;] ["'] | {_ANOTHER_LABEL}"""
# Symbols alone may be a bullet or the password, so they are masked together with the word after them.
_WORD = rf"(?: [^\w\s]++ [ \t]++ )*+ (?: (?! {_END_OF_WORD} ) \S )*+"
# The secret is optional, so that a match consumes all that it has read.
_LABELLED = rf"""(?ix)
    {_LABEL} (?: (?(phrase) | (?! {_MASKED} ) ) (?: {_MARKUP} | {_OPENING_TAG} | {_SEPARATOR} ) )*+
    (?P<secret> (?(phrase) [^\r\n]*+ | (?! {_MASKED} | (?<=["']) [,;] ) {_WORD} ) )?
    """


def find_passwords(text: str) -> Iterator[Span]:
    """Yield the next word of its line after each ``password:``, and the rest of the line after ``passphrase:``."""
    for match in re.finditer(_LABELLED, text):
        start, secret = match.start("secret"), (match["secret"] or "").rstrip()
        in_sentence = secret.rstrip(",.;")
        if text[start - 1] in _MARKS and in_sentence.endswith(tuple(_MARKS)):  # the marks around it stay
            secret = in_sentence.rstrip(_MARKS)
        if secret:
            yield Span(start, start + len(secret))
