"""Errors cross the border of a process, as from the worker of a pool."""

import copy
import inspect
import pickle

import pytest

from raftkv import errors

EXPORTED = [getattr(errors, name) for name in errors.__all__]
CLASSES = [each for each in EXPORTED if inspect.isclass(each) and issubclass(each, BaseException)]
SAMPLES = {"Mapping": {"a": "b"}, "list": ["a"], "Sequence": [1], "Code": errors.Code.ABORTED, "bytes": b"a", "str": "a"}


def sample_of(kind):
    if not inspect.isfunction(kind.__init__):
        return kind("a text")
    arguments = {}
    for name, parameter in inspect.signature(kind).parameters.items():
        arguments[name] = next((value for word, value in SAMPLES.items() if word in str(parameter.annotation)), 17)
    return kind(**arguments)


@pytest.mark.parametrize("kind", CLASSES)
def test_error_keeps_its_class_text_and_fields(kind):
    error = sample_of(kind)
    error.add_note("of the program")
    for other in (pickle.loads(pickle.dumps(error)), copy.copy(error)):
        assert (type(other), str(other), other.args, vars(other)) == (kind, str(error), error.args, vars(error))


class FileError(errors.RaftKVError, OSError):
    pass


def test_subclass_of_a_program_keeps_the_fields_of_its_builtin_base():
    other = copy.copy(FileError(2, "missing", "file"))
    assert str(other) == str(FileError(2, "missing", "file"))
    assert other.errno == FileError(2, "missing", "file").errno
