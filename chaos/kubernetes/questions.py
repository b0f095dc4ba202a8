"""Passes questions and answers through files in the load's pod, so that no connection has to last.

A question is an empty file. Its answer stays beside it, so whoever asks again gets the same answer.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec

FOLDER = Path("/tmp")
#: This question ends the load. Every other question asks for the pauses since the question before.
VERDICT = "verdict"


def ask_command(name: str) -> list[str]:
    """Return the command that asks a question in the pod, waits for the answer and prints it."""
    script = 'touch "$0.question" && until [ -e "$0.answer" ]; do sleep 0.2; done && cat "$0.answer"'
    return ["sh", "-c", script, f"{FOLDER.as_posix()}/{name}"]


async def next_question() -> str:
    """Wait for a question that has no answer, and return its name."""
    while True:
        for question in sorted(FOLDER.glob("*.question")):
            if not question.with_suffix(".answer").exists():
                return question.stem
        await asyncio.sleep(0.1)


def answer(name: str, value: msgspec.Struct) -> None:
    """Store the answer to a question, so that it appears as a whole."""
    draft = FOLDER / f"{name}.draft"
    draft.write_bytes(msgspec.json.encode(value))
    draft.rename(draft.with_suffix(".answer"))
