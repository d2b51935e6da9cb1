"""The reader's Python prompt: it runs the blocks of one page, and later blocks see the names of earlier ones.

`python_prompt.py PAGE` reads a block from each line of its input, as JSON, and answers with a line: 0, or 1 after an
exception. All that blocks print goes to stderr.
"""

import ast
import json
import os
import sys
import traceback
import types
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "support"))

from user_files import Material, material_of


def run_block(code: str, names: dict[str, object], material: Material) -> None:
    """Run a block with the objects that the reader brings; `pipe = ...` leaves such an object in place."""
    block = ast.parse(code)
    block.body = [statement for statement in block.body if not _is_left_to_the_reader(statement)]
    used = [node for node in ast.walk(block) if isinstance(node, ast.Name)]
    assigned = {node.id for node in used if isinstance(node.ctx, ast.Store)}
    for name in sorted({node.id for node in used} - assigned - names.keys()):
        if name in material.objects:
            names[name] = material.objects[name]()
    exec(compile(block, "<example>", "exec"), names)


def _is_left_to_the_reader(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Assign) and ast.unparse(statement.value) == "..."


def answer_blocks(page: str) -> None:
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    material = material_of(page)
    sys.path.insert(0, "")
    prompt = sys.modules["__main__"] = types.ModuleType("__main__")
    for line in sys.stdin:
        status = 0
        try:
            run_block(json.loads(line), vars(prompt), material)
        except Exception:
            traceback.print_exc()
            status = 1
        sys.stdout.flush()
        print(status, file=answers, flush=True)


if __name__ == "__main__":
    answer_blocks(sys.argv[1])
