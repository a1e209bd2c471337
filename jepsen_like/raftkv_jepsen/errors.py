"""The errors of invalid input, which the command line prints in one line before it exits with 2."""


class JepsenError(Exception):
    """The base of this package's errors."""


class HistoryError(JepsenError):
    """The file, or one of its lines, is not a valid history."""


class ModelError(JepsenError):
    """The history has an operation that the model does not support, or a custom model has a bug."""
