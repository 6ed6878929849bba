"""Parse and edit the lines of one ACL file.

A line is `user NAME`, followed by words that Redis applies from left to right. We replace and print only the words that
we recognize as rights. We keep every other word, because it may be a mistyped password.
"""

import hashlib
from collections.abc import Collection
from typing import NamedTuple

from shampoo_queue.admin.acl import rules
from shampoo_queue.contract.errors import ConfigurationError

ALL_RIGHTS = "~* &* +@all"
# Many versions of Redis and Valkey load the append-only file with the rights of `default`, even if that user is off.
DEFAULT_LINE = f"user default off {ALL_RIGHTS}"

# The syntax of ACL SETUSER. A right names commands (+, -), keys (~, %) or channels (&), or is a selector.
_RIGHT_PREFIXES = ("+", "-", "~", "%", "&", "(")
_RIGHT_KEYWORDS = {
    "allcommands",
    "nocommands",
    "allkeys",
    "resetkeys",
    "allchannels",
    "resetchannels",
    "clearselectors",
}
_PASSWORD_PREFIXES = (">", "<", "#", "!")
_ALLOW_ALL_KEYS = {"~*", "allkeys"}
_ALLOW_ALL_COMMANDS = {"+@all", "allcommands"}
DENY_ALL_COMMANDS = {"-@all", "nocommands"}
# Each of these words takes away a command with which the queue writes.
_DENY_WRITES = {
    *DENY_ALL_COMMANDS,
    *("-@write", "-@fast", "-@slow", "-@keyspace"),
    *("-@hash", "-@list", "-@set", "-@sortedset", "-@stream", "-@string"),
    *(f"-{command}" for command in rules.WRITE_COMMANDS),
}
# Each of these words lets a user sign in with the empty password.
_NO_PASSWORD = {"nopass", ">", f"#{hashlib.sha256(b'').hexdigest()}"}

# The durability level fsynced needs CONFIG GET, and the guide says to add that right by hand. So an update keeps it,
# unless a later word of the rule has taken it away again.
_ALLOW_CONFIG_GET = "+config|get"
_DENY_CONFIG_GET = {*DENY_ALL_COMMANDS, "-@admin", "-@dangerous", "-@slow", "-config", "-config|get"}


class User(NamedTuple):
    """A line of an ACL file."""

    line_index: int
    login: list[str]  # the words that are not rights, such as passwords and `on`, in their original order
    rights: list[str]

    @property
    def is_open(self) -> bool:
        """Whether anyone may be able to sign in as this user. The order of the words is ignored, to be safe."""
        words = {word.lower() for word in self.login}
        return "on" in words and not words.isdisjoint(_NO_PASSWORD)

    @property
    def can_replay_writes(self) -> bool:
        """Whether the user has `~*` and `+@all`, and no later word takes away one of the queue's writes.

        A narrower rule, such as `~shampoo:* +@write`, may be enough too, but we return False for it, to be safe.
        """
        has_commands = _has_right(self.rights, _ALLOW_ALL_COMMANDS, undone_by=_DENY_WRITES)
        has_keys = _has_right(self.rights, _ALLOW_ALL_KEYS, undone_by={"resetkeys"})
        return has_commands and has_keys


class AclFile:
    """An ACL file, whose lines stay as they are unless a method replaces them.

    Attributes:
        added: The names of the new users.
        updated: For each user whose rights have changed, the words that its rule has lost.

    Raises:
        ConfigurationError: A line is invalid, or the file would let anyone in without a password. The message never
            quotes a line, because it may contain a password.
    """

    def __init__(self, name: str, text: str) -> None:
        self.name = name
        self.users: dict[str, User] = {}
        self.added: list[str] = []
        self.updated: dict[str, list[str]] = {}
        self._lines = text.removesuffix("\n").split("\n")
        for index in range(len(self._lines)):
            self._parse_line(index)
        # If a file has no user `default`, Redis creates one that needs no password.
        if "default" not in self.users or self.users["default"].is_open:
            raise ConfigurationError(
                f"{name} would let anyone in without a password: check that it is a complete copy of the installed "
                f"file. If it is, it needs the line '{DEFAULT_LINE}'"
            )

    @property
    def text(self) -> str:
        """The file's contents, with the changes."""
        return "\n".join(self._lines) + "\n"

    def add(self, name: str, login: list[str], rights: str) -> None:
        """Append a user."""
        self.users[name] = User(len(self._lines), login, rights.split())
        self._lines.append(" ".join(["user", name, *login, rights]))
        self.added.append(name)

    def set_rights(self, name: str, rights: str, *, superseded: str = "") -> None:
        """Replace a user's rights, but keep its passwords, its flags and any right to run CONFIG GET.

        Args:
            superseded: Old rights that the new ones cover in other words. They are not recorded as lost.
        """
        user = self.users[name]
        new_rights = rights.split()
        if _has_right(user.rights, {_ALLOW_CONFIG_GET}, undone_by=_DENY_CONFIG_GET):
            new_rights.append(_ALLOW_CONFIG_GET)
        if new_rights == user.rights:
            return
        self.users[name] = user._replace(rights=new_rights)
        self._lines[user.line_index] = " ".join(["user", name, *user.login, *new_rights])
        kept = {*new_rights, *superseded.split()}
        self.updated[name] = [word for word in user.rights if word not in kept]

    def _parse_line(self, index: int) -> None:
        words = _split_words(self._lines[index])
        if not words or words[0].startswith("#"):  # Redis 8.8 allows comments
            return
        location = f"line {index + 1} of {self.name}"
        if words[0] != "user" or len(words) < 2:
            raise ConfigurationError(f"{location} must start with 'user' and a name")
        if any(_is_invalid_selector(word) for word in words):
            raise ConfigurationError(f"{location} has a '(' that is not closed, or a password between parentheses")
        _, name, *rule = words
        if name in self.users:
            raise ConfigurationError(f"{location} repeats the user of line {self.users[name].line_index + 1}")
        login = [word for word in rule if not _is_right(word)]
        rights = [word for word in words_after_last(rule, {"reset"}) if _is_right(word)]
        self.users[name] = User(index, login, rights)


def _split_words(line: str) -> list[str]:
    """Split a line into trimmed words, as Redis does. A selector, such as `(~cache:* +get)`, stays one word."""
    words: list[str] = []
    for part in line.strip(" \t\r").split(" "):
        if words and _is_unclosed_selector(words[-1]):
            words[-1] += f" {part}"
        elif part:
            words.append(part)
    # Trim last, because Redis does not see the end of a selector if a tab follows it.
    return [word.strip("\t\r") for word in words]


def _is_unclosed_selector(word: str) -> bool:
    return word.startswith("(") and not word.endswith(")")


def _is_invalid_selector(word: str) -> bool:
    """Return whether a word is a selector that would crash Redis at ACL LOAD, or make us print a password."""
    if not word.startswith("("):
        return False
    has_password = any(part.startswith(_PASSWORD_PREFIXES) for part in word.removeprefix("(").split(" "))
    return has_password or _is_unclosed_selector(word)


def _is_right(word: str) -> bool:
    return word.startswith(_RIGHT_PREFIXES) or word.lower() in _RIGHT_KEYWORDS


def _has_right(rights: list[str], spellings: Collection[str], *, undone_by: Collection[str]) -> bool:
    """Return whether a rule grants a right, in any of its spellings, and no later word takes it away again."""
    return any(word.lower() in spellings for word in words_after_last(rights, undone_by))


def words_after_last(words: list[str], resets: Collection[str]) -> list[str]:
    """Return the words that follow the last of `resets`, which undoes the earlier ones. Without a reset, return all."""
    start = 0
    for index, word in enumerate(words):
        if word.lower() in resets:
            start = index + 1
    return words[start:]
