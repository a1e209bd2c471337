"""Finds the private names of other libraries that a module uses."""

import ast
import inspect
import re


def private_names(module):
    """Its attributes, keywords and dotted strings that begin with one underscore."""
    words = []
    for node in ast.walk(ast.parse(inspect.getsource(module))):
        if isinstance(node, ast.Attribute):
            words.append(node.attr)
        elif isinstance(node, ast.keyword) and node.arg:
            words.append(node.arg)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            words += node.value.split(".")
    return {word for word in words if re.fullmatch(r"_[a-z]\w*", word)}


def missing_names(module, owners):
    """Those that none of these objects has."""
    return private_names(module) - {name for owner in owners for name in dir(owner)}
