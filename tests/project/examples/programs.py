"""Tells a whole program from a fragment."""

import ast
import builtins


def is_program(text: str) -> bool:
    """Whether a block is a whole program: it awaits only in functions, and defines or imports all names that it uses."""
    try:
        compile(text, "block", "exec")
    except SyntaxError:
        return False
    used, made = set(), set(dir(builtins))
    for node in ast.walk(ast.parse(text)):
        match node:
            case ast.Name(name, ast.Load()):
                used.add(name)
            case ast.Name(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.arg(name):
                made.add(name)
            case ast.ClassDef(name) | ast.ExceptHandler(name=str(name)):
                made.add(name)
            case ast.alias(name, other):
                made.add(other or name)
    return used <= made
