"""`python mountpoint_model.py BUCKET PATH [--allow-overwrite] [--allow-delete]` mounts a directory with the rules of Mountpoint for S3.

It models a general purpose bucket, after doc/SEMANTICS.md of awslabs/mountpoint-s3. With FUSE, the rules hold for native code too.
"""

import errno
import os
import sys
from pathlib import Path

import mfusepy


def require(condition, number=errno.EPERM):
    if not condition:
        raise mfusepy.FuseOSError(number)


class Mountpoint(mfusepy.Operations):
    use_ns = True

    def __init__(self, bucket, options):
        self.bucket, self.options = bucket, options
        self.uploads = {}

    def _object(self, path):
        return Path(self.bucket + path)

    def getattr(self, path, fh=None):
        if path in self.uploads:
            return {"st_mode": 0o100644, "st_nlink": 1, "st_size": len(self.uploads[path])}
        found = self._object(path).stat()
        return {"st_mode": found.st_mode, "st_nlink": 1, "st_size": found.st_size, "st_mtime": found.st_mtime_ns}

    def readdir(self, path, fh):
        return [".", "..", *(each.name for each in self._object(path).iterdir())]

    def mkdir(self, path, mode):
        self._object(path).mkdir()

    def rmdir(self, path):
        self._object(path).rmdir()

    def create(self, path, *_):
        self.uploads[path] = bytearray()
        return os.O_WRONLY

    def open(self, path, flags):
        require(path not in self.uploads)
        if flags & os.O_ACCMODE == os.O_RDONLY:
            return os.O_RDONLY
        require(flags & os.O_TRUNC and "--allow-overwrite" in self.options)
        return self.create(path)

    def read(self, path, size, offset, fh):
        return self._object(path).read_bytes()[offset : offset + size]

    def write(self, path, data, offset, fh):
        require(path in self.uploads, errno.EIO)
        require(offset == len(self.uploads[path]), errno.EINVAL)
        self.uploads[path] += data
        return len(data)

    def flush(self, path, fh):
        if fh == os.O_WRONLY and path in self.uploads:
            self._object(path).write_bytes(self.uploads.pop(path))

    def fsync(self, path, datasync, fh):
        self.flush(path, fh)

    def unlink(self, path):
        require("--allow-delete" in self.options and path not in self.uploads)
        self._object(path).unlink()

    def rename(self, old, new):
        raise mfusepy.FuseOSError(errno.ENOSYS)

    def _set_attribute(self, path, *_):
        require(path in self.uploads)

    chmod = truncate = utimens = _set_attribute


if __name__ == "__main__":
    mfusepy.FUSE(Mountpoint(sys.argv[1], sys.argv[3:]), sys.argv[2], foreground=True, nothreads=True)
