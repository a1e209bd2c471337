from hpack import Encoder

from raftkv.server.http2.request_headers import HeadReader


def test_the_heads_that_a_connection_keeps_are_bounded_in_bytes():
    reader, encoder = HeadReader(16 * 1024), Encoder()
    for number in range(60):
        fields = [(":method", "POST"), (":scheme", "http"), (":path", "/a/b"), ("token", f"{number:015000}")]
        head, _ = reader.read(encoder.encode(fields, huffman=False))
        assert head.fields == (fields[-1],)
        assert len(reader._heads) <= 4
