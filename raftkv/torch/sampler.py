"""The path under which pickles of earlier releases name the samplers."""

from raftkv.torch._loop.sampler import ElasticSampler, EpochOrder, Skipping, SplitBatches

__all__ = ["ElasticSampler", "EpochOrder", "Skipping", "SplitBatches"]
