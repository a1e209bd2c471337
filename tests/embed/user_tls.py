"""For clients of embedded jobs that have the default secret."""

from raftkv.embed.secret import certificates_from
from raftkv.embed.user_secret import user_secret


def user_tls(folder):
    return certificates_from(user_secret(folder), None, [], folder)
