"""Small trainings whose state tests save and load."""

import torch

from raftkv.torch.checkpoint import state_of


class Wrapper:
    def __init__(self, *parts):
        self.parts = parts

    def state_dict(self):
        return {"parts": [each.state_dict() for each in self.parts]}

    def load_state_dict(self, state):
        for each, values in zip(self.parts, state["parts"], strict=True):
            each.load_state_dict(values)


class Training:
    def __init__(self, habit):
        torch.manual_seed(0)
        model = self.model = torch.nn.Conv2d(2, 3, 4).to(memory_format=torch.channels_last)
        if habit == "unused parameter":
            model.unused = torch.nn.Parameter(torch.ones(1))
        model.bias.requires_grad_(habit != "frozen at first")
        optimizer = self.optimizer = torch.optim.Adam(model.parameters(), 0.1, fused=True)
        rate = self.rate = torch.optim.lr_scheduler.MultiStepLR(optimizer, [3] if habit == "integer keys" else [])
        self.sums = [torch.zeros(3)]
        self.state = {
            "plain optimizer": {"model": model, "optimizer": optimizer},
            "wrapper": {"all": Wrapper(model, optimizer)},
            "list": {"all": [model, optimizer]},
            "dictionary": {"generator": state_of(model, optimizer)},
        }.get(habit, state_of(model, optimizer)) | {"rate": rate, "sums": self.sums}

    def train(self):
        self.model.requires_grad_()
        for _ in range(2):
            self.model(torch.arange(32.0).view(1, 2, 4, 4)).square().sum().backward()
            self.optimizer.step()
            self.optimizer.zero_grad()
            self.rate.step()
            self.sums[0] += self.model.bias.detach()
        return [each.tolist() for each in (*self.model.parameters(), *self.sums)], self.rate.state_dict()
