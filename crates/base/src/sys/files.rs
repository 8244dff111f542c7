//! Temporary files, atomic file replacement, and the modes of files.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, Mode, flock};
use rustix::io::Errno;
use rustix::process::umask;

/// Adds the permissions of other users to the umask, so that no file or directory that this process
/// or one of its libraries creates is open to them. No other thread may be running.
pub fn close_new_files_to_others() {
    umask(umask(Mode::RWXO) | Mode::RWXO);
}

/// Gives the file `new` the mode and the group of the file `old`, which it is going to replace.
/// Does nothing if there is no such file.
pub fn inherit_mode(new: &Path, old: &Path) -> io::Result<()> {
    let Ok(old) = std::fs::metadata(old) else { return Ok(()) };
    let (present, mut mode) = (std::fs::metadata(new)?, old.mode() & 0o777);
    if present.gid() != old.gid() && chown(new, None, Some(old.gid())).is_err() {
        // The members of the new group get no more than they had as other users.
        mode &= !0o070 | mode << 3;
    }
    // A file system without modes reports the same one for all files, and refuses to set it.
    if present.mode() & 0o777 == mode {
        return Ok(());
    }
    std::fs::set_permissions(new, Permissions::from_mode(mode))
}

/// Creates or truncates a temporary file and locks it while it is open. A server that starts in the
/// same directory does not remove a locked file.
pub fn create_temp_file(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    lock(&file)?;
    if file.metadata()?.len() > 0 {
        file.set_len(0)?;
    }
    Ok(file)
}

/// Takes an exclusive `flock`, and fails if another process holds it. Other errors are ignored,
/// because some file systems do not support locks.
fn lock(file: &File) -> io::Result<()> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(io::Error::other("the file is locked by another server")),
        _ => Ok(()),
    }
}

/// Replaces `path` atomically: writes `content` to a temporary file in the same directory, fsyncs
/// it and renames it. The file keeps its mode.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_file_with_mode(path, content, 0o640)
}

/// Like [`replace_file`], with the mode for a file that does not exist yet.
pub fn replace_file_with_mode(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".tmp-{}-{:04x}", std::process::id(), rand::random::<u16>()));
    let temporary = PathBuf::from(name);
    let mode = std::fs::metadata(path).map_or(mode, |old| mode & old.mode());
    let result = (|| {
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        lock(&file)?;
        inherit_mode(&temporary, path)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        sync_parent_dir(path)
    })();
    if result.is_err() {
        // Best effort: the temporary file may not exist at all.
        let _ = std::fs::remove_file(&temporary);
    }
    result
}

/// Fsyncs the directory that contains `path`, so that the directory entry survives a power failure.
/// Succeeds on a file system that cannot sync a directory, such as some network and FUSE mounts.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    match File::open(dir.unwrap_or(Path::new(".")))?.sync_all() {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::INVAL | Errno::BADF)) => {
            Ok(())
        }
        result => result,
    }
}
