"""The end of a round: the record `End` of proto/raftkv/rendezvous.proto, its sentence, and the forms that releases up to 0.6 have stored."""
