"""Find the pipelines of a shell command, by the grammar in chapter 2 of POSIX's "Shell and Utilities".

This finds only where things begin and end. It expands nothing, and expects a command that the shell has accepted.
"""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*+(?:#.*+)?")
_LIST_END = re.compile(r"\Z|\)|;[;&]|(?:\}|then|elif|else|fi|do|done|esac)(?![^\s;&|<>()])")
_SEPARATOR = re.compile(r";(?![;&])|&")
_AND_OR = re.compile(r"&&|\|\|")
_PIPE = re.compile(r"\|(?!\|)&?")
_KEYWORD = re.compile(r"(?:\{|if|while|until|for|case|\[\[)(?![^\s;&|<>()])|\(")
_FUNCTION = re.compile(r"function[ \t]+([^\s(]+)(?:[ \t]*\(\))?|([\w.:-]+)[ \t]*\([ \t]*\)")
_REDIRECTION = re.compile(r"[0-9]*+(?:<<<|<<-?|[<>]&|<>|>[>|]|[<>](?!\())|&>>?")
_ASSIGNMENT = re.compile(r"\w+=")
_STDOUT_REDIRECTION = re.compile(r"[1&]?>[>|]?")
_STREAM = re.compile(r"/dev/(?:null|stdout|stderr|tty|fd/[12])")
_STATUS = re.compile(r"\$\{?\?")
_QUOTING = re.compile(r"""['"\\]""")
_WORD_END = " \t\n;&|<>()"


class UnknownSyntax(Exception):
    """The command has syntax beyond POSIX that this module cannot follow."""


class Word(NamedTuple):
    """A word as it is written, with its quotes."""

    start: int
    text: str


class Command(NamedTuple):
    """A stage of a pipeline. ``words`` is empty for a compound command, and has no assignments or redirections."""

    start: int
    end: int
    words: list[Word]
    writes_file: bool  # whether its stdout is redirected to a file, which `/dev/null` and the like are not


@dataclass
class Pipeline:
    """One or more commands that are joined by ``|``.

    Attributes:
        is_condition: It follows ``!``, or is part of the condition of an ``if``, ``while`` or ``until``.
        is_background: It is started with ``&``.
        following: The rest of its list of ``&&`` and ``||``, as pairs of an operator and a pipeline.
    """

    stages: list[Command]
    is_condition: bool = False
    is_background: bool = False
    following: list[tuple[str, Pipeline]] = field(default_factory=list)

    @property
    def start(self) -> int:
        """The offset of its first stage."""
        return self.stages[0].start

    @property
    def end(self) -> int:
        """The offset after its last stage."""
        return self.stages[-1].end


class Script(NamedTuple):
    """A command's text, and what it contains at every depth."""

    text: str
    pipelines: list[Pipeline]  # with the inner ones first
    functions: set[str]  # the names that it defines
    status_reads: list[int]  # the offset of each `$?` that this shell expands


def parse(text: str) -> Script:
    """Parse a command, or raise `UnknownSyntax`."""
    parser = _Parser(Script(text, [], set(), []), 0, len(text))
    parser.read_all()
    return parser.script


class _Parser:
    """A recursive descent through part of a script's text, which adds what it finds to the script."""

    def __init__(self, script: Script, start: int, end: int) -> None:
        self.script = script
        self._text = script.text[:end]
        self._at = start
        self._here_documents: list[tuple[str, str]] = []  # the operator and delimiter of those after the next newline

    def read_all(self) -> None:
        self._read_list()
        if self._at < len(self._text):
            raise self._unknown()

    def read_expansions(self) -> None:
        self._read_until("", quotes="")

    # Commands

    def _read_list(self, *, is_condition: bool = False) -> None:
        self._skip_lines()
        while not _LIST_END.match(self._text, self._at):
            pipelines = [self._read_pipeline()]
            while operator := self._take(_AND_OR):
                self._skip_lines()
                latest = self._read_pipeline()
                for pipeline in pipelines:
                    pipeline.following.append((operator, latest))
                pipelines.append(latest)
            separator = self._take(_SEPARATOR)
            for pipeline in pipelines:
                pipeline.is_condition |= is_condition
                pipeline.is_background = separator == "&"
            self._skip_lines()

    def _read_pipeline(self) -> Pipeline:
        is_negated = bool(self._take(r"!(?=[\s(])"))
        pipeline = Pipeline([self._read_command()], is_condition=is_negated)
        while self._take(_PIPE):
            self._skip_lines()
            pipeline.stages.append(self._read_command())
        self.script.pipelines.append(pipeline)
        return pipeline

    def _read_command(self) -> Command:
        self._skip(_BLANKS)
        start = self._at
        if function := _FUNCTION.match(self._text, start):
            self.script.functions.add(function[1] or function[2])
            self._at = function.end()
            self._skip_lines()
        if keyword := self._take(_KEYWORD):
            self._read_compound(keyword)
        end = self._at
        words: list[Word] = []
        writes_file = False
        while True:
            if operator := self._take(_REDIRECTION):
                target = self._read_word()
                if operator.lstrip("0123456789") in ("<<", "<<-"):
                    self._here_documents.append((operator, target.text))
                elif _STDOUT_REDIRECTION.fullmatch(operator):
                    writes_file = not _STREAM.fullmatch(_QUOTING.sub("", target.text))
            elif not keyword and (word := self._read_word()).text:
                if words or not _ASSIGNMENT.match(word.text):
                    words.append(word)
            elif end == start:
                raise self._unknown()
            else:
                return Command(start, end, words, writes_file)
            end = self._at

    def _read_compound(self, keyword: str) -> None:
        if keyword in ("(", "{"):
            self._read_list()
            self._expect(r"[)}]")
        elif keyword == "if":
            self._read_if()
        elif keyword == "case":
            self._read_case()
        elif keyword == "[[":
            while not self._take(r"\]\]"):
                if not self._read_word().text:
                    self._expect(r"[\n&|<>()]")
        else:
            self._read_loop(keyword)

    def _read_if(self) -> None:
        branch = "if"
        while branch != "fi":
            if branch != "else":
                self._read_list(is_condition=True)
                self._expect("then")
            self._read_list()
            branch = self._expect("elif|else|fi")

    def _read_loop(self, keyword: str) -> None:
        if keyword == "for":
            self._expect(r"\w+|\(\(.*?\)\)")
            self._skip_lines()
            if self._take("in"):
                while self._read_word().text:
                    pass
            self._take(";")
            self._skip_lines()
        else:
            self._read_list(is_condition=True)
        self._expect("do")
        self._read_list()
        self._expect("done")

    def _read_case(self) -> None:
        self._read_word()
        self._skip_lines()
        self._expect("in")
        self._skip_lines()
        while not self._take(r"esac(?![^\s;&|<>()])"):
            self._take(r"\(")
            self._read_word()
            while self._expect(r"[|)]") == "|":
                self._read_word()
            self._read_list()
            self._take(";;&?|;&")
            self._skip_lines()

    # Words

    def _read_word(self) -> Word:
        """Read a word, which is empty if an operator is next."""
        self._skip(_BLANKS)
        start = self._at
        if self._skip(r"[<>]\(|\w+=\("):  # a process substitution or an array, where /bin/sh is bash
            self._read_list()
            self._expect(r"\)")
        self._read_until(_WORD_END, quotes="'\"")
        return Word(start, self._text[start : self._at])

    def _read_until(self, stops: str, *, quotes: str) -> None:
        """Advance to one of these characters or to the end, over escapes, expansions and text in ``quotes``."""
        while self._at < len(self._text) and (character := self._text[self._at]) not in stops:
            if _STATUS.match(self._text, self._at):
                self.script.status_reads.append(self._at)
            if character == "'" and character in quotes:
                self._expect("'[^']*'")
            elif character in quotes:
                self._read_enclosed('"', '"', quotes="")
            elif self._text.startswith("$((", self._at):
                self._at += 1
                self._read_arithmetic()
            elif self._text.startswith("${", self._at):
                self._read_enclosed("${", "}", quotes=quotes or '"')
            elif self._skip(r"\$\("):
                self._read_list()
                self._expect(r"\)")
            elif character == "`":
                self._read_backquotes()
            else:
                self._skip(r"(?s)\\.|\$\$|.")

    def _read_enclosed(self, opening: str, closing: str, *, quotes: str) -> None:
        self._at += len(opening)
        self._read_until(closing, quotes=quotes)
        self._expect(re.escape(closing))

    def _read_arithmetic(self) -> None:
        depth = 0
        while depth := depth + (1 if self._expect("[()]") == "(" else -1):
            self._read_until("()", quotes="")

    def _read_backquotes(self) -> None:
        start = self._at
        text = self._expect(r"(?s)`(?:\\.|[^`\\])*+`")
        if "|" not in text and not _STATUS.search(text):
            return
        if re.search(r'\\[`"]', text):  # the shell removes these backslashes before it parses the text
            self._at = start
            raise self._unknown()
        _Parser(self.script, start + 1, self._at - 1).read_all()

    # Space between commands

    def _skip_lines(self) -> None:
        while self._take("\n"):
            for operator, delimiter in self._here_documents:
                self._read_here_document(operator, delimiter)
            self._here_documents.clear()

    def _read_here_document(self, operator: str, delimiter: str) -> None:
        indent = r"\t*" if operator.endswith("-") else ""
        last_line = re.compile(rf"(?m)^{indent}{re.escape(_QUOTING.sub('', delimiter))}$\n?|\Z")
        match = last_line.search(self._text, self._at)
        assert match
        if not _QUOTING.search(delimiter):
            _Parser(self.script, self._at, match.start()).read_expansions()
        self._at = match.end()

    # Tokens

    def _skip(self, pattern: str | re.Pattern[str]) -> str:
        """Consume and return the text that matches right here, if any."""
        match = re.compile(pattern).match(self._text, self._at)
        if not match:
            return ""
        self._at = match.end()
        return match[0]

    def _take(self, pattern: str | re.Pattern[str]) -> str:
        """Like `_skip`, after any blanks and comment."""
        self._skip(_BLANKS)
        return self._skip(pattern)

    def _expect(self, pattern: str) -> str:
        token = self._take(pattern)
        if not token:
            raise self._unknown()
        return token

    def _unknown(self) -> UnknownSyntax:
        return UnknownSyntax(self._text[self._at : self._at + 20])
