"""Read the text of a script far enough to hold its head, its order and its bounds against what it does."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from shampoo_queue.contract.errors import ERRORS_BY_CODE
from shampoo_queue.storage import keys
from shampoo_queue.transport import scripts
from shampoo_queue.transport.retry import TRANSIENT_ERRORS

HEAD = ("Request", "Reply", "Refuses", "Touches", "Cost", "Again", "Pieces")
# What lets a paused profile run again, and what looks for that by itself where the profile may be broken.
UNPAUSING = ("profile_pause", "doctor_clear")
CLASSES = ("#!lua", "#!lua flags=allow-oom", "#!lua flags=no-writes")


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


# Commands whose cost does not grow with what they find; a hash that may be read whole is bounded by the contract.
READS = _words(
    "GET GETRANGE STRLEN PTTL EXISTS TYPE HGET HMGET HLEN HEXISTS ZSCORE ZMSCORE ZCARD ZCOUNT ZRANK XLEN SCARD "
    "SISMEMBER TIME"
)
RANGES = _words("ZRANGE XRANGE XREVRANGE HGETALL")
# Reads of what may be a key of another type by an operator's hand.
GUARDED = _words("HMGET GET STRLEN ZSCORE LPOP")
WRITES = _words(
    "SET DEL UNLINK EXPIRE PEXPIRE INCR INCRBY HSET HDEL HINCRBY ZADD ZREM ZREMRANGEBYSCORE ZINCRBY SADD SREM LPUSH "
    "PERSIST LPOP XADD XDEL XTRIM"
)
WHOLE_HASHES = re.compile(r"(key_principal|key_joined|key_limits|key_drained|key_waiter|spell|full_key)\(")
SMALL = re.compile(r"\d{1,4}|STAR_PROJECTS( - 1)?|#held")  # no more kinds are held back than may have a limit

# A refusal whose code a function has given: of the whole move, or of one of the moves in a batch, as its answer.
_GIVEN_CODE = re.compile(r"\brefuse\((\w+)\)|\breturn (\w+) \.\. ' refused'")
_ANSWERED = re.compile(r"\breturn (?:\w+ \.\. ' refused'|'[A-Z_]+ ')")

# What Lua and Redis give, and the words of the language.
GIVEN = _words(
    "P KEYS ARGV redis string table math tonumber tostring pairs ipairs unpack type next select pcall error "
    "and break do else elseif end false for function if in local nil not or repeat return then true until while"
)

_TOKENS = re.compile(r"--\[\[.*?\]\]|--[^\n]*|('(?:\\.|[^'\\\n])*'|\"(?:\\.|[^\"\\\n])*\")", re.DOTALL)
_FUNCTION = re.compile(r"^local function (\w+)\([^\n]*?\)(?: [^\n]* end$|.*?^end$)", re.DOTALL | re.MULTILINE)


def without_comments(text: str) -> str:
    return _TOKENS.sub(lambda found: found[1] or "", text)


def without_strings(code: str) -> str:
    return _TOKENS.sub("''", code)


def functions(code: str) -> dict[str, str]:
    """Give the functions that a text defines at its margin, by name."""
    return {found[1]: found[0] for found in _FUNCTION.finditer(code)}


def statements(code: str) -> str:
    """Give what a text does by itself, its functions left out."""
    return _FUNCTION.sub("", code)


@dataclass(frozen=True)
class Call:
    """One command that a text sends: its name, unless it is reckoned at run time, and its arguments as written."""

    command: str
    arguments: tuple[str, ...]
    guarded: bool = False

    @property
    def writes(self) -> bool:
        return self.command in WRITES


def calls(code: str) -> Iterator[Call]:
    """Find every ``redis.call`` and ``redis.pcall`` of a text."""
    for found in re.finditer(r"redis\.(p?)call\(", code):
        command, *arguments = _arguments(code[found.end() :])
        literal = re.fullmatch(r"'([A-Z]+)'", command)
        yield Call(literal[1] if literal else "", tuple(arguments), bool(found[1]))


def _arguments(rest: str) -> list[str]:
    """Split what follows an opening bracket at its commas, to the bracket that closes it."""
    depth, parts = 0, [""]
    for token in re.findall(r"'(?:\\.|[^'\\\n])*'|.", rest, re.DOTALL):
        if depth == 0 and token == ")":
            break
        depth += (token in "([{") - (token in ")]}") if len(token) == 1 else 0
        if depth == 0 and token == ",":
            parts.append("")
        else:
            parts[-1] += token
    return [part.strip() for part in parts]


class Move:
    """One script: its head, and its text with the pieces that it names."""

    def __init__(self, name: str, body: str, pieces: Mapping[str, str]) -> None:
        self.name = name
        self.shebang, _, rest = body.partition("\n")
        lines = rest.splitlines()
        self.what = lines[0].removeprefix("-- ") if lines and lines[0].startswith("-- ") else ""
        self.head: dict[str, str] = {}
        last = ""
        for line in lines[1:]:
            if found := re.fullmatch(r"-- (\w+): +(\S.*)", line):
                last = found[1]
                self.head[last] = found[2]
            elif last and (more := re.fullmatch(r"--          (\S.*)", line)):
                self.head[last] += " " + more[1]
            else:
                break
        checks, self.mark, write = rest.partition("\n-- write\n")
        self.body, self.checks, self.write = map(without_comments, (rest, checks, write))
        self.pieces = {piece: without_comments(pieces[piece]) for piece in self.listed("Pieces") if piece in pieces}

    def listed(self, line: str) -> list[str]:
        """Give the names that one line of the head lists."""
        text = self.head.get(line, "")
        return [] if text in ("", "nothing") else text.split(", ")

    @cached_property
    def functions(self) -> dict[str, str]:
        return {name: text for part in (*self.pieces.values(), self.body) for name, text in functions(part).items()}

    def reached(self, code: str) -> str:
        """Give a text with every function that it may run, directly or through another."""
        known, todo, whole = set[str](), [code], ""
        while todo:
            part = todo.pop()
            whole += part + "\n"
            for name in set(re.findall(r"\w+", without_strings(part))) & self.functions.keys() - known:
                known.add(name)
                todo.append(self.functions[name])
        return whole

    def given(self, name: str) -> set[str]:
        """Give the codes that a name may hold: those that the functions give whose result it is, each written out."""
        found = set[str]()
        for value in re.findall(rf"\blocal {name} = ([^\n]*)", self.runs) or [""]:
            function = self.functions.get(value.partition("(")[0], "return unknown")
            returned = re.findall(r"\breturn\b *([^\n]*?)(?: end)?$", function, re.MULTILINE)
            found |= {text.strip("'") if re.fullmatch(r"'\w+'", text) else "" for text in returned if text}
        return {code for code in found if not code.islower()}

    def codes(self) -> tuple[set[str], set[str]]:
        """Give the codes with which the move refuses, and those with which it answers for one of many moves.

        An empty one among them is a code that is not written out.
        """
        refused, answered = refusals(self.runs), set(re.findall(r"\breturn '([A-Z_]+) '", self.body))
        for whole, each in _GIVEN_CODE.findall(self.runs):
            if whole:
                refused |= self.given(whole)
            else:
                answered |= self.given(each)
        return refused, answered

    @cached_property
    def runs(self) -> str:
        """Everything that a run of the script may execute."""
        pieces = (statements(piece) for piece in self.pieces.values())
        return self.reached("\n".join((*pieces, self.body)))


def refusals(code: str) -> set[str]:
    """Give the codes with which a text may refuse, apart from words that every client rides out as it does LOADING."""
    return set(re.findall(r"\brefuse\('(\w+)'[,)]", code)) - TRANSIENT_ERRORS.keys()


def problems(name: str, body: str, pieces: Mapping[str, str]) -> list[str]:
    """Say everything in which a script's text is not what its head and its class promise."""
    move = Move(name, body, pieces)
    return [*_head(move), *_promises(move), *_order(move), *_bounds(move), *_unknown(move)]


def _head(move: Move) -> Iterator[str]:
    if move.shebang not in CLASSES:
        yield f"the first line is {move.shebang!r}, which is no class"
    if not re.fullmatch(r"[A-Z].*[^.]\.", move.what):
        yield f"the head does not say in one sentence what the move does: {move.what!r}"
    if tuple(move.head) != HEAD:
        yield f"the head has the lines {', '.join(move.head)}"
    if "O(" not in move.head.get("Cost", ""):
        yield "the head states no cost"
    for piece in move.listed("Pieces"):
        if piece not in move.pieces or piece not in scripts.PIECES:
            yield f"there is no piece {piece}"
    if "call" not in move.pieces:
        yield "the piece call names the six arguments with which every move begins"
    for piece, text in move.pieces.items():
        if piece in ("call", "operator", "token", "unpaused"):  # they act by themselves
            continue
        elsewhere = "\n".join((*(other for name, other in move.pieces.items() if name != piece), move.body))
        if not _declared(_FUNCTION.sub(_signature, text)) & set(_names(elsewhere)):
            yield f"the piece {piece} is named and not used"


def _signature(function: re.Match[str]) -> str:
    return f"local {function[1]}"


def _promises(move: Move) -> Iterator[str]:
    (can, answered), promised = move.codes(), move.listed("Refuses")
    if "" in can | answered:
        yield "it refuses with a code that is not written out"
    can.discard("")
    if can != set(promised) or len(promised) != len(set(promised)):
        yield f"it can refuse {sorted(can)}, the head says {sorted(promised)}"
    for code in can | answered - {""}:
        if code.lower() not in ERRORS_BY_CODE:
            yield f"no class has the code {code}"
    if len(re.findall(r"\brefuse\b(?!\('[A-Z_]+'[,)]|\(\w+\))", move.runs)) > 1:  # its own definition
        yield "it refuses with a code that is not written out"
    touched, promised = set(re.findall(r"\bkey_(\w+)", without_strings(move.runs))), move.listed("Touches")
    if touched != set(promised) or len(promised) != len(set(promised)):
        yield f"it touches {sorted(touched)}, the head says {sorted(promised)}"
    for family in touched - keys.BY_NAME.keys():
        yield f"the table of keys has no {family}"


def _order(move: Move) -> Iterator[str]:
    """Every refusal stands above the first write."""
    reading = move.shebang.endswith("no-writes")
    if reading == bool(move.mark):
        yield "a move that writes has a line `-- write`, one that only reads has none"
    if any(call.writes for call in calls(move.reached(move.checks))):
        yield "it may write before the line `-- write`"
    if not reading and "unpaused" not in move.pieces and move.name not in UNPAUSING:
        yield "it writes to a paused profile"
    if reading and any(call.writes for call in calls(move.runs)):
        yield "it writes, although its class says no-writes"
    if not reading and not any(call.writes for call in calls(move.runs)):
        yield "it never writes, although its class says that it may"
    if re.search(r"\brefuse\(", move.reached(move.write)) or "error_reply" in move.write:
        yield "it may refuse after the line `-- write`"
    for name, function in functions(move.body).items():
        text = function.partition("\n")[2]
        refusing = [found.start() for found in _ANSWERED.finditer(text)]
        before = re.sub(r"\breturn \w+\([^\n]*\) end$", "", text[: max(refusing, default=0)], flags=re.MULTILINE)
        if any(call.writes for call in calls(move.reached(before))):
            yield f"{name} may write before it refuses"
    for piece, text in move.pieces.items():
        if any(call.writes for call in calls(statements(text))):
            yield f"the piece {piece} writes by itself"


def _bounds(move: Move) -> Iterator[str]:
    for call in calls(move.runs):
        if call.command not in READS | RANGES | WRITES:
            yield f"it sends {call.command or 'a command that is not written out'}, which no list here allows"
        if call.command == "HGETALL" and not _may_be_whole(move, call.arguments[0]):
            yield f"it reads {call.arguments[0]} whole, which nothing bounds"
        if call.command == "ZRANGE" and "'LIMIT'" not in call.arguments and not _few(move, *call.arguments[1:3]):
            yield f"its range from {call.arguments[1]} to {call.arguments[2]} has no bound"
        if call.command == "GETRANGE" and call.arguments[2].startswith("-"):
            yield f"its range from {call.arguments[1]} to {call.arguments[2]} has no bound"
        if call.guarded and call.command not in GUARDED:
            yield f"it uses redis.pcall for {call.command}"
        if (
            call.command in ("XRANGE", "XREVRANGE")
            and "'COUNT'" not in call.arguments
            and call.arguments[1] != call.arguments[2]
        ):
            yield f"its range from {call.arguments[1]} to {call.arguments[2]} has no bound"
    for name in re.findall(r"redis\.(\w+)", without_strings(move.runs)):
        if name not in ("call", "pcall", "error_reply", "sha1hex"):
            yield f"it uses redis.{name}"
    if re.search(r"\b(os|math\.random|io|loadstring)\b", without_strings(move.runs)):
        yield "it reads something beside its arguments, its keys and its clock"
    read = sum(call.command == "TIME" for call in calls("\n".join((*move.pieces.values(), move.body))))
    if read != ("clock" in move.pieces):
        yield f"it reads the time {read} times"


def _unknown(move: Move) -> Iterator[str]:
    """A name that nothing declares reads as nil, and fails only when a run comes by."""
    known = _declared(move.runs) | GIVEN | scripts.NUMBERS_IN_LUA.keys()
    for name in sorted(set(_names(move.runs)) - known):
        if not name.startswith("key_"):
            yield f"nothing declares {name}"


def _names(code: str) -> Iterator[str]:
    """Give the names that a text uses: not the fields of tables, nor their keys where they are built."""
    code = without_strings(code)
    for found in re.finditer(r"(?<![\w.])[A-Za-z_]\w*|(?<=\.\.)[A-Za-z_]\w*", code):
        before, after = code[: found.start()].rstrip(), code[found.end() :].lstrip()
        key = before.endswith(("{", ",")) and after.startswith("=") and not after.startswith("==")
        if not key and not before.endswith(":"):
            yield found[0]


def _declared(code: str) -> set[str]:
    found = re.findall(
        r"\bfunction(?: (\w+))?\(([^)]*)\)|\blocal (?!function)([\w, ]+)|\bfor ([\w, ]+?) (?:=|in)",
        without_strings(code),
    )
    return set(re.findall(r"\w+", " ".join(part for parts in found for part in parts)))


def _may_be_whole(move: Move, key: str) -> bool:
    """Tell whether a hash is small by the contract, or read only where it was found to be."""
    counted = re.search(rf"'HLEN', {re.escape(key)}\) <= \d{{1,3}} then\n[^\n]*'HGETALL', {re.escape(key)}", move.runs)
    return bool(WHOLE_HASHES.match(key) or counted)


def _few(move: Move, start: str, stop: str) -> bool:
    page = re.escape(start) + r" \+ \d{1,3}"
    return start == stop or bool(re.fullmatch(page, stop)) or (_bounded(move, start) and _bounded(move, stop))


def _bounded(move: Move, number: str) -> bool:
    """Tell whether a number is small, a sum of such, or no more than what the head says that a request asks for."""
    for part in number.split(" + "):
        found = re.findall(rf"\blocal {re.escape(part)}(?:, [\w, ]+)? = ([^\n]*)", move.body)
        if SMALL.fullmatch(part):
            continue
        if not re.fullmatch(r"\w+", part) or len(found) != 1:
            return False
        least = re.match(r"math\.min\((\w+), ", found[0])
        asked = re.match(r"tonumber\(ARGV\[\d+\]\)$", found[0])
        if asked and not re.search(r"\bat most \d{1,3}\b", move.head.get("Request", "")):
            return False
        if not asked and not _bounded(move, least[1] if least else found[0]):
            return False
    return True
