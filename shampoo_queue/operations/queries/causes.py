"""Decide which failures have the same cause.

Two errors do if they differ only in what varies from job to job: IDs, numbers and quoted values. What tells one outage
from another still counts, even if it is a number or is quoted: hosts, services, ports, statuses and exit codes.

No such rule is always right, so each message within a cause has an ID too, which selects only its jobs. Two errors of a
cause are one message if they differ only in IDs and numbers. A name with a digit, such as `2checkout`, is no ID.
"""

import hashlib
import re

from shampoo_queue.contract.results import JobInfo

CAUSE_PATTERN = "[0-9a-f]{12}"

# The patterns are strings, which `re` compiles on first use. Most commands need none of them.
_CODES = r"""(?x)
    \b (?:
        (?i: http/[\d.]+ | http[a-z]* | error | \w*(?:status|response|api)error | returned | responded | response
            | with | got ) \W{0,3} [45]\d\d                      # an HTTP status
        | (?i: status | \w*code | errno | exit | exited\ with | signal ) \W{1,3} \d{1,3}
        | (?i: smtp[a-z]* ) \W{0,3} [45]\d\d | (?<=\() [45]\d\d (?=,\ b?['"])       # an SMTP reply, also from smtplib
        | [45]\d\d [\ -] [45] \.\d{1,3} \.\d{1,3}                # one with an enhanced status code
        | [A-Z]\w*(?:Error|Exception)                            # S3Error is not an ID
        | (?<![-:/]) (?: S3 | EC2 | [A-Z]{1,2}[a-z]{2,}\d ) (?!-)                   # nor is a product, such as Auth0
    ) \b
    """
# Only the group that matches is kept. A name alone is a host only after a word that says so, because `user:4711` and
# `report2.csv` look just like `db:5432` and `db2.lan`.
_HOSTS = r"""(?ix)
    (?<![\w.-]) [\d.]{7,15} :\d+ ->                              # a connection's own end, whose port is random
    | :// (?: [^\s/@]{0,256} @ )? ( [\w.:\[\]-]* [\w\]] )        # in a URL
    | (?<![\w.-]) ( \d{1,3} (?:\.\d{1,3}){3} ) (?: (?: : | ['"],\ ) (\d{1,5}) )? \b          # IPv4, also in a tuple
    | ( \[ [\da-f]* : [\da-f:]+ \] :\d{1,5} )                    # IPv6
    | \b (?: reach | resolve | connect(?:ing|ion)?\ (?:refused\ )?to | dial\ tcp | lookup | host(?:\ ?name)? | server )
        (?: \ (?:host(?:\ ?name)?|server|at|on) ){0,2} [\s:='"]{1,3}
        ( [a-z] [\w.-]*+ (?<!\.) (?::\d{1,5})? | [a-z] [\w.-]* \w (?=\.(?!\w)) ) (?!@)
    | \b (?: service | provider ) [\s:=]{1,2} ['"] ( [\w.-]{1,64} ) ['"]
    | \b port [\s:='"]{1,3} (\d{1,5}) \b
    | (?<![\w.-]) ( (?: localhost | [a-z][a-z_-]*+[\d.][\w.-]*+ ) :\d{2,5} ) (?![\w:])       # db1:5432
    | (?<![\w.@-]) ( [\w.-]{1,253} \.(?:com|net|org|io|dev|cloud|internal|local|svc) ) (?![\w@-])
    """
_QUOTED = r"""
    # The opening quote of a whole message, such as that of a repr or a JSON body. Its text is no value, so it stays.
    (?: (?<=Error)\( | (?<=Exception)\( | \(\d+,\  | ['"] (?:error|message|msg|detail|reason|code|type) ['"] :\ ? ) ['"]
    | (?<!\w) b? (?P<quote>['"`]) .{0,500}? (?P=quote) (?!\w)    # a quoted value
    | [\u2018\u201c\u00ab] .{0,500}? [\u2019\u201d\u00bb] (?!\w)
    """
_IDS = r"""
    (?i: (?<=such\ )|(?<=unknown\ ) ) (?:user|customer|account|tenant) :?\ [\w.@+-]+     # a name without quotes
    | (?<![\w.+-]) [\w.+-]+ @ [\w.-]* \w                         # an email address
    | (?<![\w-]) [\w-]* \d [\w-]* (?: [.,:+] \d [\w-]* )*        # a number, a time, or a word with a digit
    | \b (?: [a-f]{6,} | [a-z]+_[a-z]*[A-Z][A-Za-z]* ) \b        # a random ID that happens to have no digit
    """
# A word that can be pronounced, with a number before or after it, such as the name in `przelewy24` or `eu-west-1`.
# A random ID seldom has this form. IDs with a fixed word, such as `user17`, are equal once their numbers are gone.
_WORD = r"""(?x)
    (?! \d+ \D+ \d | (?i: [\da-f]+ $ ) )                         # no digits at both ends, and not hexadecimal
    \d* (?= (?: [A-Za-z][a-z]{3,13} | [A-Z]{7,14} ) \d* $ )      # in one case; a short code in capitals is no word
    (?i: (?= .* [aeiou] ) (?! .* (?: q(?!u) | [jvxz][b-df-hj-np-tv-xz] ) )
        ( (?: [b-df-hj-np-tv-xz]{0,3}+ [aeiouy]{1,3}+ )++ [b-df-hj-np-tv-xz]{0,2}+ )     # syllables
    ) \d*
    """


def identify_cause(job: JobInfo) -> str:
    """Return a short ID for a job's kind, label and error.

    The reason of a cancellation counts exactly as it is, so that undoing one cancellation cannot undo another.
    """
    error = job.last_error or ""
    return _digest(job, error if job.cancelled else generalize(error))


def identify_message(job: JobInfo, cause: str) -> str:
    """Return a short ID for a job's error within its cause."""
    return _digest(job, cause + re.sub(_IDS, _keep_words, job.last_error or "", flags=re.VERBOSE))


def _keep_words(match: re.Match[str]) -> str:
    """Return a placeholder for what looks like an ID, with the words in it. Those of a person's name do not count."""
    parts = [] if re.search("[ @]", match[0]) else re.split("[-_]", match[0])
    return "#" + " ".join(word[1] for part in parts if (word := re.fullmatch(_WORD, part)))


def _digest(job: JobInfo, pattern: str) -> str:
    origin = f"{job.kind}\t{job.label}" if job.label else job.kind
    return hashlib.sha256(f"{origin}\n{job.cancelled}\n{pattern}".encode()).hexdigest()[:12]


def generalize(error: str) -> str:
    """Return text that is equal for errors with the same cause."""
    hosts = [part for groups in re.findall(_HOSTS, error) for part in groups if part]
    pattern = re.sub(f"{_QUOTED} | {_IDS}", "#", error, flags=re.VERBOSE)
    return "\n".join([pattern, *re.findall(_CODES, error), *hosts])
