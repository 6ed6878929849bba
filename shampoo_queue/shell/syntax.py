"""Find the pipelines of a shell command, by the grammar in chapter 2 of POSIX's "Shell and Utilities".

This finds only where things begin and end. It expands nothing, and expects a command that the shell has accepted.
"""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

NEEDS_RULES = re.compile(r"(?<![|>])\|(?!\|)|&&|\$\{?\?")  # text with any of these cannot be left to `-e` alone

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
_STDIN_REDIRECTION = re.compile(r"0?<.*")
_STREAM = re.compile(r"/dev/(?:null|stdout|stderr|tty|fd/[12])")
_STATUS = re.compile(r"\$\{?(\?|PIPESTATUS)")
_ONLY_READS = re.compile(r"\s*<")  # bash's `$(< FILE)`, which must have nothing else in it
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
    reads_file: bool  # whether its stdin is redirected
    group: list[list[Pipeline]]  # the lists in its braces or parentheses

    @property
    def program(self) -> str:
        """Its first word, if any."""
        return self.words[0].text if self.words else ""


@dataclass(eq=False)
class Pipeline:
    """One or more commands that are joined by ``|``.

    Attributes:
        opening: The offset of its ``!``, or else of its first stage.
        operator: The ``&&`` or ``||`` before it, if any.
        read_as: ``?`` or ``PIPESTATUS``, if the next step reads its status from that variable.
        is_condition: It follows ``!``, or is part of the condition of an ``if``, ``while`` or ``until``.
        is_background: It is started with ``&``.
        following: The rest of its list of ``&&`` and ``||``, as pairs of an operator and a pipeline.
    """

    stages: list[Command] = field(default_factory=list)
    opening: int = 0
    operator: str = ""
    read_as: str = ""
    is_negated: bool = False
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
    lists: list[list[Pipeline]]  # the same, as they are joined by `&&` and `||`
    functions: dict[str, str]  # the names that it defines, each with the `read_as` of the step before a call
    discarded: list[int]  # the offset inside each substitution whose status the shell discards

    @property
    def commands(self) -> list[Command]:
        """The stages of all pipelines, in the order of the text."""
        return sorted(stage for pipeline in self.pipelines for stage in pipeline.stages)


class Insertions:
    """Text to insert into a command. None may have a newline, which would disturb here-documents."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._before = [""] * len(text)
        self._after = [""] * len(text)

    def enclose(self, start: int, end: int, before: str, after: str) -> None:
        """Put text around a part of the command, and around what was inserted at its ends before."""
        self._before[start] = before + self._before[start]
        self._after[end - 1] += after

    def apply(self) -> str:
        """Return the command with all insertions."""
        return "".join(map("".join, zip(self._before, self._text, self._after, strict=True)))


def unquote(word: str) -> str:
    """Return a word without its quotes and backslashes."""
    return _QUOTING.sub("", word)


def parse(text: str) -> Script:
    """Parse a command, or raise `UnknownSyntax`."""
    parser = _Parser(Script(text, [], [], {}, []), 0, len(text), Pipeline())
    parser.read_all()
    return parser.script


class _Parser:
    """A recursive descent through part of a script's text, which adds what it finds to the script."""

    def __init__(self, script: Script, start: int, end: int, previous: Pipeline) -> None:
        self.script = script
        self._text = script.text[:end]
        self._at = start
        self._previous = previous  # the one whose status `$?` has here. An empty one stands in where there is none
        # The operator, delimiter and `_previous` of those after the next newline.
        self._here_documents: list[tuple[str, str, Pipeline]] = []

    def read_all(self) -> None:
        self._read_list()
        if self._at < len(self._text):
            raise self._unknown()

    def read_expansions(self) -> None:
        self._read_until("", quotes="")

    # Commands

    def _read_list(self, *, is_condition: bool = False) -> list[list[Pipeline]]:
        lists = []
        previous = self._previous
        self._skip_lines()
        while not _LIST_END.match(self._text, self._at):
            pipelines = [self._read_pipeline()]
            while operator := self._take(_AND_OR):
                self._skip_lines()
                latest = self._read_pipeline()
                latest.operator = operator
                for pipeline in pipelines:
                    pipeline.following.append((operator, latest))
                pipelines.append(latest)
            separator = self._take(_SEPARATOR)
            for pipeline in pipelines:
                pipeline.is_condition |= is_condition
                pipeline.is_background = separator == "&"
            lists.append(pipelines)
            self.script.lists.append(pipelines)
            self._skip_lines()
        self._previous = Pipeline() if is_condition else previous
        return lists

    def _read_pipeline(self) -> Pipeline:
        self._skip(_BLANKS)
        opening = self._at
        is_negated = bool(self._skip(r"!(?=[\s(])"))
        pipeline = Pipeline([self._read_command()], opening, is_negated=is_negated, is_condition=is_negated)
        while self._take(_PIPE):
            self._skip_lines()
            pipeline.stages.append(self._read_command())
        self.script.pipelines.append(pipeline)
        self._previous = pipeline
        return pipeline

    def _read_command(self) -> Command:
        self._skip(_BLANKS)
        start = self._at
        previous = self._previous
        if function := _FUNCTION.match(self._text, start):
            self._at = function.end()
            self._skip_lines()
            self._previous = caller = Pipeline()
            body = self._read_command()
            self.script.functions[function[1] or function[2]] = caller.read_as
            return body._replace(start=start, words=[], group=[])
        keyword = self._take(_KEYWORD)
        group = self._read_compound(keyword) if keyword else []
        self._previous = previous
        command = self._read_words(start, group, is_compound=bool(keyword))
        previous.read_as = self.script.functions.get(command.program) or previous.read_as
        discarded = self.script.discarded
        if not keyword and not command.words and discarded and discarded[-1] > start:
            discarded.pop()  # an assignment has the status of its last substitution
        return command

    def _read_words(self, start: int, group: list[list[Pipeline]], *, is_compound: bool) -> Command:
        """Read the rest of a command, which is only redirections if it is compound."""
        end = self._at
        words: list[Word] = []
        writes_file = reads_file = False
        while True:
            if operator := self._take(_REDIRECTION):
                target = self._read_word()
                if operator.lstrip("0123456789") in ("<<", "<<-"):
                    self._here_documents.append((operator, target.text, self._previous))
                if _STDIN_REDIRECTION.fullmatch(operator):
                    reads_file = target.text != "/dev/stdin"
                elif _STDOUT_REDIRECTION.fullmatch(operator):
                    writes_file = not _STREAM.fullmatch(unquote(target.text))
            elif not is_compound and (word := self._read_word()).text:
                if words or not _ASSIGNMENT.match(word.text):
                    words.append(word)
            elif end == start:
                raise self._unknown()
            else:
                return Command(start, end, words, writes_file, reads_file, group)
            end = self._at

    def _read_compound(self, keyword: str) -> list[list[Pipeline]]:
        """Return the lists of a group, and none for any other compound command."""
        group = []
        if keyword in ("(", "{"):
            group = self._read_list()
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
        return group

    def _read_if(self) -> None:
        branch = "if"
        while branch != "fi":
            if branch != "else":
                self._read_list(is_condition=True)
                self._expect("then")
            self._read_list()
            branch = self._expect("elif|else|fi")

    def _read_loop(self, keyword: str) -> None:
        previous = self._previous
        self._previous = before = Pipeline()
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
        body = self._read_list()
        previous.read_as = before.read_as or previous.read_as
        if body and keyword != "for":  # as in `until [ $? = 0 ]; do STEP; done`
            body[-1][-1].read_as = before.read_as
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
        if self._skip(r"[<>]\("):  # a process substitution, where /bin/sh is bash
            self._read_substitution()
        elif self._skip(r"\w+=\("):  # an array
            self._read_list()
            self._expect(r"\)")
        self._read_until(_WORD_END, quotes="'\"")
        return Word(start, self._text[start : self._at])

    def _read_until(self, stops: str, *, quotes: str) -> None:
        """Advance to one of these characters or to the end, over escapes, expansions and text in ``quotes``."""
        while self._at < len(self._text) and (character := self._text[self._at]) not in stops:
            if status := _STATUS.match(self._text, self._at):
                self._previous.read_as = status[1]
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
                self._read_substitution()
            elif character == "`":
                self._read_backquotes()
            elif "'" in quotes and self._text.startswith("$'", self._at):
                self._expect(r"(?s)\$'(?:\\.|[^'\\])*+'")
            else:
                self._skip(r"(?s)\\.|\$\$|.")

    def _read_substitution(self) -> None:
        start = self._at
        self._read_list()
        self._expect(r"\)")
        self._add_substitution(start)

    def _add_substitution(self, start: int) -> None:
        if not _ONLY_READS.match(self._text, start):
            self.script.discarded.append(start)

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
        if not re.search(r'\\[`"]', text):  # the shell removes these backslashes before it parses the text
            _Parser(self.script, start + 1, self._at - 1, self._previous).read_all()
        elif NEEDS_RULES.search(text):
            self._at = start
            raise self._unknown()
        self._add_substitution(start + 1)

    # Space between commands

    def _skip_lines(self) -> None:
        while self._take("\n"):
            for operator, delimiter, previous in self._here_documents:
                self._read_here_document(operator, delimiter, previous)
            self._here_documents.clear()

    def _read_here_document(self, operator: str, delimiter: str, previous: Pipeline) -> None:
        indent = r"\t*" if operator.endswith("-") else ""
        last_line = re.compile(rf"(?m)^{indent}{re.escape(unquote(delimiter))}$\n?|\Z")
        match = last_line.search(self._text, self._at)
        assert match
        if not _QUOTING.search(delimiter):
            _Parser(self.script, self._at, match.start(), previous).read_expansions()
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
