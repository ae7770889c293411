//! Converts attributes, file types and open flags between FUSE and the standard library.

use std::fs::{self, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::time::SystemTime;

use fuser::{FileAttr, FileType, INodeNo, Mode};

pub(super) fn kind(file_type: fs::FileType) -> FileType {
    if file_type.is_dir() {
        FileType::Directory
    } else if file_type.is_symlink() {
        FileType::Symlink
    } else {
        FileType::RegularFile
    }
}

/// Converts file metadata to FUSE attributes. The root has a fixed inode number.
pub(super) fn attributes(metadata: &Metadata, root: bool) -> FileAttr {
    let time = |at: io::Result<SystemTime>| at.unwrap_or(SystemTime::UNIX_EPOCH);
    FileAttr {
        ino: if root {
            INodeNo::ROOT
        } else {
            INodeNo(metadata.ino())
        },
        size: metadata.size(),
        blocks: metadata.blocks(),
        atime: time(metadata.accessed()),
        mtime: time(metadata.modified()),
        ctime: time(metadata.modified()),
        crtime: SystemTime::UNIX_EPOCH,
        kind: kind(metadata.file_type()),
        perm: (metadata.mode() & 0o7777) as u16,
        nlink: metadata.nlink() as u32,
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

pub(super) fn permissions(mode: Mode) -> u32 {
    mode.bits().into()
}

/// Converts `open(2)` flags to `OpenOptions`.
pub(super) fn options(flags: i32) -> OpenOptions {
    let mode = flags & 0o3; // O_ACCMODE
    let mut options = OpenOptions::new();
    options.read(mode != 1).write(mode != 0);
    // Pass on only O_EXCL and O_TRUNC: the kernel turns O_APPEND into offsets, and O_CREAT into a `create` request.
    options.custom_flags(flags & (0o200 | 0o1000));
    options
}
