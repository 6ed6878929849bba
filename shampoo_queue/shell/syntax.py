"""Find the pipelines of a shell command, by the grammar in chapter 2 of POSIX's "Shell and Utilities".

It also follows what bash adds to that grammar, except for `coproc` and for the substitution `${ COMMAND; }`.
It finds only where things begin and end. It expands nothing, and expects a command that the shell has accepted.
"""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

PIPE_CHARACTER = re.compile(r"(?<![|>])\|(?!\|)")
NEEDS_RULES = re.compile(rf"{PIPE_CHARACTER.pattern}|&&|\$\{{?\?")  # text with these cannot be left to `-e` alone
BUILTIN_PREFIX = r"(?:(?:builtin|command|eval) )*"
LOOPS = ("for", "select", "while", "until")

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*+(?:#.*+)?")
_LIST_END = re.compile(r"\Z|\)|;[;&]|(?:\}|then|elif|else|fi|do|done|esac)(?![^\s;&|<>()])")
_SEPARATOR = re.compile(r";(?![;&])|&")
_AND_OR = re.compile(r"&&|\|\|")
_PIPE = re.compile(r"\|(?!\|)&?")
_NEGATION = re.compile(r"!(?=[\s(])")
_TIME = re.compile(r"time(?:[ \t]+-p)?(?:[ \t]+--)?(?=[\s(])")
_KEYWORD = re.compile(r"(?:\{|if|while|until|for|select|case|coproc|\[\[)(?![^\s;&|<>()])|\(")
_FUNCTION = re.compile(r"function[ \t]+([^\s(]+)(?:[ \t]*\(\))?|([\w.:-]+)[ \t]*\([ \t]*\)")
_REDIRECTION = re.compile(r"(?:\{\w+\}|[0-9]*+)(?:<<<|<<-?|[<>]&|<>|>[>|]|[<>](?!\())|&>>?")
_ASSIGNMENT = re.compile(r"\w+(?:\[.*\])?\+?=")
_INDEXED_ASSIGNMENT = re.compile(r"\w+\[(?=[^\n;=]*?\]\+?=)")  # its index may have blanks and operators
_STDOUT_REDIRECTION = re.compile(r"[1&]?>[>|]?")
_STDIN_REDIRECTION = re.compile(r"0?<.*")
_STREAM = re.compile(r"/dev/(?:null|stdout|stderr|tty|fd/[12])")
_SPECIAL_VARIABLE = re.compile(r"\$(?:\{[#!]?)?(\?|_\b|PIPESTATUS\b)")
_ONLY_READS = re.compile(r"\s*<")  # bash's `$(< FILE)`, which must have nothing else in it
_QUOTING = re.compile(r"""['"\\]""")
_WORD_END = " \t\n;&|<>()"


class UnknownSyntax(Exception):
    """The command cannot be rewritten safely. The message says why, and can follow the word "because"."""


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
    keyword: str  # what opens it if it is compound, such as `for`, `[[` or `((`

    @property
    def program(self) -> str:
        """Its first word, if any."""
        return self.words[0].text if self.words else ""

    @property
    def unquoted(self) -> str:
        """Its words without their quotes, joined by spaces."""
        return " ".join(unquote(word.text) for word in self.words)


@dataclass(eq=False)
class Pipeline:
    """One or more commands that are joined by ``|``.

    Attributes:
        opening: The offset of its ``!`` or ``time``, or else of its first stage.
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


class Function(NamedTuple):
    """A function that the command defines."""

    body: Command
    read_as: str  # what a call makes of the `read_as` of the step before it


class Script(NamedTuple):
    """A command's text, and what it contains at every depth."""

    text: str
    is_bash: bool  # other shells read `((`, `time` and some quotes differently
    pipelines: list[Pipeline]  # with the inner ones first
    lists: list[list[Pipeline]]  # the same, as they are joined by `&&` and `||`
    functions: dict[str, Function]
    substitutions: list[range]  # the inside of each substitution
    discarded: list[range]  # those whose status the shell discards
    variables: list[Word]  # each use of `?`, `_` and `PIPESTATUS`, whose values depend on the step before
    stderr_pipes: dict[int, int]  # for each `|&`, the end of the stage before it and the offset of its `&`
    consumers: list[int]  # the offset of each `>(PROGRAM)`, which can outlive the shell

    @property
    def commands(self) -> list[Command]:
        """The stages of all pipelines, in the order of the text."""
        return sorted(stage for pipeline in self.pipelines for stage in pipeline.stages)


class Insertions:
    """Text to insert into a command. None may have a newline, which would disturb here-documents."""

    def __init__(self, text: str) -> None:
        self._text = list(text)
        self._before = [""] * len(text)
        self._after = [""] * len(text)

    def enclose(self, start: int, end: int, before: str, after: str) -> None:
        """Put text around a part of the command, and around what was inserted at its ends before."""
        self._before[start] = before + self._before[start]
        self._after[end - 1] += after

    def remove(self, offset: int) -> None:
        """Leave out one character of the command."""
        self._text[offset] = ""

    def apply(self, start: int = 0, end: int | None = None) -> str:
        """Return the command, or a part of it, with all insertions."""
        characters = list(zip(self._before, self._text, self._after, strict=True))
        return "".join(map("".join, characters[start:end]))


def unquote(word: str) -> str:
    """Return a word without its quotes and backslashes."""
    return _QUOTING.sub("", word)


def parse(text: str, *, is_bash: bool) -> Script:
    """Parse a command, or raise `UnknownSyntax`."""
    script = _create_script(text, is_bash=is_bash)
    _Parser(script, 0, len(text), Pipeline()).read_all()
    return script


def _create_script(text: str, *, is_bash: bool) -> Script:
    return Script(text, is_bash, [], [], {}, [], [], [], {}, [])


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

    def read_arithmetic(self) -> bool:
        """Read from ``((`` to the match of the second parenthesis, and return whether another follows at once."""
        start = self._at
        self._at += 2
        depth = 1
        while depth:
            self._read_until("()", quotes="'\"")
            depth += 1 if self._expect("[()]") == "(" else -1
        if "PIPESTATUS" in self._text[start : self._at]:  # here it needs no `$`
            self._note_variable("PIPESTATUS")
        return bool(self._skip(r"\)"))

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
            if not (separator or self._text.startswith("\n", self._at) or _LIST_END.match(self._text, self._at)):
                raise self._unknown()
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
        is_negated = False
        while (negation := self._take(_NEGATION)) or (self.script.is_bash and self._take(_TIME)):
            is_negated |= bool(negation)
        pipeline = Pipeline([self._read_command()], opening, is_negated=is_negated, is_condition=is_negated)
        while operator := self._take(_PIPE):
            if operator == "|&":
                self.script.stderr_pipes[pipeline.end] = self._at - 1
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
            self.script.functions[function[1] or function[2]] = Function(body, caller.read_as)
            return body._replace(start=start, words=[], group=[], keyword="function")
        keyword = "((" if self.script.is_bash and self._skip_arithmetic() else self._take(_KEYWORD)
        group = self._read_compound(keyword) if keyword else []
        self._previous = previous
        command = self._read_words(start, keyword, group)
        if called := self.script.functions.get(command.program):
            previous.read_as = called.read_as or previous.read_as
        discarded = self.script.discarded
        if not keyword and not command.words and discarded and discarded[-1].start > start:
            discarded.pop()  # an assignment has the status of its last substitution
        return command

    def _read_words(self, start: int, keyword: str, group: list[list[Pipeline]]) -> Command:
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
            elif not keyword and (word := self._read_word(may_assign=not words)).text:
                if words or not _ASSIGNMENT.match(word.text):
                    words.append(word)
            elif end == start:
                raise self._unknown()
            else:
                return Command(start, end, words, writes_file, reads_file, group, keyword)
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
            self._read_tokens(r"\]\](?![^\s;&|<>()])")
        elif keyword == "coproc":
            self._at -= len(keyword)
            raise self._unknown()
        elif keyword != "((":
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
        has_condition = keyword in ("while", "until")
        if not has_condition:
            if not (self._take(r"\w+") or self._skip_arithmetic()):
                raise self._unknown()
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
        if body and has_condition:  # as in `until [ $? = 0 ]; do STEP; done`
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

    def _read_word(self, *, may_assign: bool = False) -> Word:
        """Read a word, which is empty if an operator is next."""
        self._skip(_BLANKS)
        start = self._at
        if opening := self._skip(r"[<>]\("):  # a process substitution
            if opening == ">(":
                self.script.consumers.append(start)
            self._read_substitution()
        elif may_assign and self._skip(_INDEXED_ASSIGNMENT):
            self._read_until("]", quotes="'\"")
        self._read_until(_WORD_END, quotes="'\"")
        if self._skip(r"(?<=\S=)\("):  # an array
            self._read_tokens(r"\)")
        return Word(start, self._text[start : self._at])

    def _read_tokens(self, closing: str) -> None:
        """Advance over ``closing``, through words and operators that are no commands."""
        while not self._take(closing):
            if self._skip(r"\("):
                self._read_tokens(r"\)")
            elif not self._read_word().text:
                self._expect(r"[\n&|<>]")

    def _read_until(self, stops: str, *, quotes: str) -> None:
        """Advance to one of these characters or to the end, over escapes, expansions and text in ``quotes``."""
        while self._at < len(self._text) and (character := self._text[self._at]) not in stops:
            if variable := _SPECIAL_VARIABLE.match(self._text, self._at):
                self._note_variable(variable[1])
            if character == "'" and character in quotes:
                self._expect("'[^']*'")
            elif character in quotes:
                self._read_enclosed('"', '"', quotes="")
            elif self._skip(r"\$(?=\()"):
                if not self._skip_arithmetic():
                    self._at += 1
                    self._read_substitution()
            elif self._text.startswith("${", self._at):
                self._read_parameter(quotes)
            elif self.script.is_bash and self._text.startswith("$[", self._at):  # an older form of `$((`
                self._read_enclosed("$[", "]", quotes="")
            elif character == "`":
                self._read_backquotes()
            elif "'" in quotes and self._text.startswith("$'", self._at):
                self._expect(r"(?s)\$'(?:\\.|[^'\\])*+'")
            else:
                self._skip(r"(?s)\\.|\$\$|.")

    def _note_variable(self, name: str) -> None:
        self.script.variables.append(Word(self._at, name))
        if name != "_" and self._previous.read_as != "PIPESTATUS":  # whatever keeps that variable keeps `$?` too
            self._previous.read_as = name

    def _read_parameter(self, quotes: str) -> None:
        if self._text.startswith(("${ ", "${\t", "${\n", "${|"), self._at):
            raise self._unknown()
        # Only bash pairs single quotes inside the braces of `"${...}"`.
        self._read_enclosed("${", "}", quotes=quotes or ("'\"" if self.script.is_bash else '"'))

    def _skip_arithmetic(self) -> bool:
        """Advance over ``((...))`` if it is next. As in bash, ``((a; b) | c)`` is two subshells instead."""
        if not self._text.startswith("((", self._at):
            return False
        draft = _create_script(self.script.text, is_bash=self.script.is_bash)
        return _Parser(draft, self._at, len(self._text), Pipeline()).read_arithmetic() and self.read_arithmetic()

    def _read_substitution(self) -> None:
        start = self._at
        self._read_list()
        self._expect(r"\)")
        self._add_substitution(start)

    def _add_substitution(self, start: int) -> None:
        if not _ONLY_READS.match(self._text, start):
            self.script.substitutions.append(range(start, self._at))
            self.script.discarded.append(range(start, self._at))

    def _read_enclosed(self, opening: str, closing: str, *, quotes: str) -> None:
        self._at += len(opening)
        self._read_until(closing, quotes=quotes)
        self._expect(re.escape(closing))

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
        return UnknownSyntax(f"of the syntax at {self._text[self._at : self._at + 20]!r}")
