"""A tiny GPT-2 with Hugging Face's Trainer: dropout, shuffling, accumulated gradients, evaluation, rotated checkpoints."""

import tiny
import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments

from raftkv.torch.transformers import attach


class Report(TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        tiny.trained(state.global_step)


def main():
    torch.manual_seed(1)
    data = [{"input_ids": row, "labels": row} for row in torch.randint(32, (320, 8))]
    model = GPT2LMHeadModel(
        GPT2Config(vocab_size=32, n_positions=8, n_embd=8, n_layer=1, n_head=1, bos_token_id=0, eos_token_id=0)
    )
    arguments = TrainingArguments(
        "saved",
        use_cpu=True,
        max_steps=tiny.STEPS,
        per_device_train_batch_size=2,
        gradient_accumulation_steps=2,
        save_steps=tiny.SAVE_EVERY,
        save_total_limit=1,
        eval_strategy="steps",
        eval_steps=50,
        dataloader_num_workers=1,
        disable_tqdm=True,
        report_to="none",
    )
    attach(Trainer(model, arguments, train_dataset=data, eval_dataset=data[:4], callbacks=[Report()])).train()
    tiny.finished(model)


if __name__ == "__main__":
    main()
