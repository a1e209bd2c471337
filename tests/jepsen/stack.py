"""A model that is not built in: a stack."""

from raftkv_jepsen.models import Model


class Stack(Model):
    def initial(self):
        return ()

    def action(self, operation):
        return operation.f, operation.argument if operation.f == "push" else operation.outcome, operation.end is None

    def step(self, state, action):
        f, value, is_open = action
        if f == "push":
            return [(*state, value)]
        return [state[:-1]] if is_open or state[-1:] == (value,) else []
