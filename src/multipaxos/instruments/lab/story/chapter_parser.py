"""
Parse a chapter of the story, the interactive Paxos tutorial, from Markdown.

::

    # The proposer dies

    A and B have accepted x.                a paragraph is a frame (a slide): 25 words at most

        propose A x                         indented: the simulation commands that lead to it
        repeat 2 frames                     the commands of the chapter's first two frames

    > around A B                            outline these servers, and dim the others
    > around B C: promised 3.C              the same, with a label
    > look at B                             highlight a server
    > show list                             the view of the servers' state, such as list (the log)
                                            or tickets (a ticket shop); at the top, for all frames
    > customer z at C                       a client that has not sent its request yet
    > plain words                           label messages without Paxos terms
    > without clocks                        hide leases; "without stars" hides the chosen marks
    > in short                              show only the frame's last change
    > in flight A->B Accept, B->A Nack      draw these messages, although they never arrive
    > code Class.method                     on request, show this method of the example program
    > drag clock                            an interactive widget: majorities, clock or backoff
    > dare twice                            a challenge: deliver messages to get two values chosen
                                            (double: a request applied twice; duel: a livelock)
    > solution crash A; run                 commands that solve the challenge
    > bite I3 It had to refuse.             the text to show if invariant I3 is violated
    > rule Save, then answer.               a rule that this frame shows; "show rules" lists all
    > side trip A duel                      an optional section, up to the end or "main road"
    > frame 15 14                           its number, if not the next; then its former numbers
    (More about that.)                      a note with optional detail

    ## What may C propose?                  a question at this frame
    ### z                                   a wrong answer, and the frames that show its result
    ### x                                   the last answer is right: the story goes on below it

    ---                                     a new simulation run begins
"""

import re
from functools import cache
from importlib.resources import files

from multipaxos.instruments.lab.script import ScriptLine
from multipaxos.instruments.lab.story.chapter import Answer, Chapter, Frame, Question, StoryError

INDENT = "    "
RUN_SEPARATOR = "---"
DIRECTIVE = re.compile(
    r"around( \w+)+(: .+)?|look at( \w+)+|show (votes|tickets|attempts|numbers|list|members|rules)|"
    r"customer [w-z] at \w+|plain words|without (clocks|stars)|in short|code [\w.]+|"
    r"drag (majorities|clock|backoff)|dare (twice|double|duel)|solution .+|"
    r"in flight \w+->\w+ \w+(, \w+->\w+ \w+)*|"
    r"bite I\d+ .+|rule .+|side trip .+|main road|frame( \d+)+"
)
CHAPTER_FILE_NAME = re.compile(r"(\d+)-[\w-]+")


@cache
def chapters() -> tuple[Chapter, ...]:
    """Return the chapters of the package, in their order. Raises StoryError."""
    folder = files("multipaxos.instruments.lab.story").joinpath("chapters")
    paths = sorted(
        (path for path in folder.iterdir() if path.name.endswith(".md")), key=lambda path: path.name
    )
    return tuple(
        parse_chapter(path.name.removesuffix(".md"), path.read_text(encoding="utf-8"))
        for path in paths
    )


def parse_chapter(name: str, text: str) -> Chapter:
    """Return the chapter in the *text* of the file *name*. Raises StoryError."""
    number = CHAPTER_FILE_NAME.fullmatch(name)
    if number is None:
        raise StoryError(f"{name}: a chapter's file is called like 03-the-proposer-dies.md")
    parser = _ChapterParser(name)
    for line in text.splitlines():
        parser.parse_line(line)
    return parser.finish(int(number[1]))


class _ChapterParser:
    """Parses a chapter line by line."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._line_number = 0
        self._title = ""
        self._chapter_directives: list[str] = []
        self._runs: list[list[Frame]] = [[]]
        self._open_question: Question | None = None
        self._paragraph: list[str] = []
        """The lines of the current paragraph."""
        self._parsers_by_prefix = {
            "### ": self._add_answer,
            "## ": self._begin_question,
            "# ": self._set_title,
            "> ": self._add_directive,
        }

    def parse_line(self, line: str) -> None:
        self._line_number += 1
        text = line.strip()
        prefix = next(
            (prefix for prefix in self._parsers_by_prefix if text.startswith(prefix)), None
        )
        if line.startswith(INDENT) and text and not self._paragraph:
            self._current_frame.commands += self._parse_commands(text)
        elif prefix is not None:
            self._end_paragraph()
            self._parsers_by_prefix[prefix](text.removeprefix(prefix).strip())
        elif text == RUN_SEPARATOR:
            self._end_paragraph()
            self._end_question()
            self._runs.append([])
        elif text:
            self._paragraph.append(text)
        else:
            self._end_paragraph()

    def finish(self, number: int) -> Chapter:
        self._end_paragraph()
        self._end_question()
        runs = tuple(tuple(run) for run in self._runs if run)
        if not self._title or not runs:
            raise self._error("a chapter has a title (# TITLE) and a frame at least")
        return Chapter(name=self._name, number=number, title=self._title, runs=runs)

    def _error(self, reason: str) -> StoryError:
        return StoryError(f"{self._name}, line {self._line_number}: {reason}")

    @property
    def _frames(self) -> list[Frame]:
        """Where the next frame belongs: below an answer, as long as a question is open."""
        if self._open_question is not None and not self._open_question.answers:
            raise self._error("a question comes with its answers: ### ANSWER")
        if self._open_question is None:
            return self._runs[-1]
        return self._open_question.answers[-1].frames

    @property
    def _current_frame(self) -> Frame:
        if not self._frames:
            raise self._error("this belongs to a frame, and there is none above it")
        return self._frames[-1]

    def _parse_commands(self, text: str) -> list[ScriptLine]:
        if repeat := re.fullmatch(r"repeat (\d+) frames?", text):
            repeated_frames = self._runs[0][: int(repeat[1])]
            return [line for frame in repeated_frames for line in frame.commands]
        return [ScriptLine(number=self._line_number, command=text)]

    def _end_paragraph(self) -> None:
        text = " ".join(self._paragraph)
        self._paragraph = []
        if text.startswith("(") and text.endswith(")"):
            self._current_frame.note = text[1:-1]
        elif text:
            self._frames.append(Frame(text=text, directives=[*self._chapter_directives]))

    def _set_title(self, title: str) -> None:
        if self._title:
            raise self._error("a chapter has one title")
        self._title = title

    def _add_directive(self, directive: str) -> None:
        if not DIRECTIVE.fullmatch(directive):
            raise self._error(
                f"{directive!r} points at nothing; {__name__} lists what may follow a >"
            )
        is_chapter_wide = self._runs == [[]] and self._open_question is None
        if is_chapter_wide:
            self._chapter_directives.append(directive)
        else:
            self._current_frame.directives.append(directive)

    def _begin_question(self, text: str) -> None:
        self._end_question()
        self._current_frame.question = self._open_question = Question(text=text)

    def _add_answer(self, text: str) -> None:
        if self._open_question is None:
            raise self._error("an answer belongs to a question: ## QUESTION")
        self._open_question.answers.append(Answer(text=text))

    def _end_question(self) -> None:
        """Close the question: the frames below its last answer continue the story."""
        question = self._open_question
        self._open_question = None
        if question is None:
            return
        if len(question.answers) <= 1 or not question.answers[-1].frames:
            raise self._error("a question has two answers, and the story goes on below the last")
        self._runs[-1].extend(question.answers[-1].frames)
        question.answers[-1].frames.clear()
