"""Recognise a check: a condition that stops the program on one side. Its bytecode decides, and not its source."""

from __future__ import annotations

import dis
import functools
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from types import CodeType, FrameType

from ..recording.lines import line_of

_KEEP_THE_CONDITION = frozenset(("TO_BOOL", "COPY", "EXTENDED_ARG", "NOP", "NOT_TAKEN"))
_JUMPS = frozenset(("JUMP_FORWARD", "JUMP_ABSOLUTE"))
_RAISES = frozenset(("RAISE_VARARGS", "LOAD_ASSERTION_ERROR", "LOAD_COMMON_CONSTANT"))
_LOADS_A_CONSTANT = re.compile("CONST|SMALL_INT")
_EXITS = ("exit", "quit")
_BEFORE_AN_EXIT = ("print", "sys", "stderr")
"""All names that a branch may use before it exits. With any other, it may do work."""


def answer_that_passes() -> bool | None:
    """Return the value that lets the running code go on if it is a check, such as an `assert`, and otherwise None."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:  # the check may be one of torch's, such as `torch._assert`
        if (answer := _passing_answer(frame.f_code, frame.f_lasti)) is not None:
            return answer
        is_ours = line_of(frame, 0) is None
        frame = frame.f_back if is_ours else None
    return None


def is_check_for_cuda() -> bool:
    """Return whether the running code reads a tensor's `is_cuda` or `device.type` only to stop unless that is CUDA."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and line_of(frame, 0) is None:
        frame = frame.f_back
    return frame is not None and _requires_cuda(frame.f_code, frame.f_lasti)


@functools.lru_cache(maxsize=4096)
def _requires_cuda(code: CodeType, offset: int) -> bool:
    instructions = [x for x in dis.get_instructions(code) if x.opname != "EXTENDED_ARG"]
    start = max((index for index, x in enumerate(instructions) if x.offset <= offset), default=0)
    words = [x.argval for x in instructions[start : start + 4]]
    if words[0] == "is_cuda":
        return _passing_answer(code, offset) is True
    is_comparison = words[:3] == ["device", "type", "cuda"] and words[3] in ("==", "!=")
    return is_comparison and _passing_answer(code, instructions[start + 3].offset) is (words[3] == "==")


@functools.lru_cache(maxsize=1024)
def _passing_answer(code: CodeType, offset: int) -> bool | None:
    """Look at the branch that the running instruction is, or is followed by."""
    instructions = list(dis.get_instructions(code))
    index_of = {instruction.offset: index for index, instruction in enumerate(instructions)}
    index = max(index for start, index in index_of.items() if start <= offset)
    if instructions[index].opname == "PRECALL":  # Python 3.11 may make the call there
        index += 1
    if "_IF_" not in instructions[index].opname:
        index += 1
    while index < len(instructions) and instructions[index].opname in _KEEP_THE_CONDITION:
        index += 1
    name = instructions[index].opname if index < len(instructions) else ""
    if "_IF_TRUE" not in name and "_IF_FALSE" not in name:
        return None
    jumps_if = "_IF_TRUE" in name
    starts = {jumps_if: index_of[instructions[index].argval], not jumps_if: index + 1}
    if not _ends_a_branch(instructions[starts[jumps_if] - 1]):  # both sides lead there
        return jumps_if if _stops(instructions[: starts[jumps_if]], index_of, index + 1) else None
    going_on = [answer for answer, start in starts.items() if not _stops(instructions, index_of, start)]
    return going_on[0] if len(going_on) == 1 else None


def _ends_a_branch(instruction: dis.Instruction) -> bool:
    return "JUMP" in instruction.opname or instruction.opname.startswith(("RETURN", "RAISE", "RERAISE"))


def _stops(instructions: Sequence[dis.Instruction], index_of: Mapping[int, int], index: int) -> bool:
    """Return whether the code from an instruction on raises an error without a further branch, or prints and exits."""
    straight = list(_until_a_branch(instructions, index_of, index))
    names = (x.argval for x in straight if x.opname.startswith("LOAD_") and not _LOADS_A_CONSTANT.search(x.opname))
    first_name = next((name for name in names if name not in _BEFORE_AN_EXIT), None)
    return first_name in _EXITS or any(instruction.opname in _RAISES for instruction in straight)


def _until_a_branch(
    instructions: Sequence[dis.Instruction], index_of: Mapping[int, int], index: int
) -> Iterator[dis.Instruction]:
    while index < len(instructions):
        instruction = instructions[index]
        yield instruction
        if instruction.opname in _JUMPS and instruction.argval > instruction.offset:
            index = index_of[instruction.argval]
        elif instruction.opcode in dis.hasjrel + dis.hasjabs or _ends_a_branch(instruction):
            return
        else:
            index += 1
