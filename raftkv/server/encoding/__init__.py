"""Encoders and decoders of the most frequent messages, because protobuf's objects cost more than all other work on a small one.

An encoder writes the bytes that protobuf would. A decoder returns None for a message with any field that it does not know, and the
caller uses protobuf. tests/server/encoding checks both against the .proto files.
"""
