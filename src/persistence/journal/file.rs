//! A locked journal file, and the names of the files that belong to it.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tsubame_base::sys::{error_text, unix_ms};
use tsubame_config::Config;

use super::guest;
use super::header::{FileIdentity, HEADER_BYTES, Header, changed, inode_id};

/// A journal that this server has locked.
#[derive(Debug, Clone)]
pub(super) struct JournalFile {
    /// The path of its base.
    pub(super) dump: PathBuf,
    /// Not in append mode, in which the header could not be updated.
    pub(super) file: Arc<File>,
    pub(super) header: Header,
    has_warned_of_base: bool,
    has_warned_of_removal: bool,
}

impl JournalFile {
    /// Opens and locks the journal of `dump`, or creates an empty one. Does not read it.
    pub(super) fn claim(dump: &Path) -> io::Result<Self> {
        Self::lock(dump, &journal_path(dump), true)
    }

    /// Creates the journal that will replace the present one.
    pub(super) fn create_next(dump: &Path) -> io::Result<Self> {
        let next = Self::lock(dump, &next_path(dump), true)?;
        tsubame_base::sys::inherit_mode(&next_path(dump), &journal_path(dump))?;
        next.file.set_len(0)?;
        next.file.set_len(HEADER_BYTES)?;
        Ok(next)
    }

    /// Fails with [`io::ErrorKind::WouldBlock`] if another server has the lock.
    pub(super) fn lock(dump: &Path, path: &Path, may_create: bool) -> io::Result<Self> {
        loop {
            let mut options = File::options();
            let file = options.read(true).write(true).create(may_create).open(path)?;
            // Other errors are ignored, since some file systems do not support locks.
            if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "another server uses it"));
            }
            // The owner may have replaced the file since it was opened.
            if file.metadata()?.nlink() > 0 {
                let (dump, file) = (dump.to_owned(), Arc::new(file));
                return Ok(Self {
                    dump,
                    file,
                    header: Header::default(),
                    has_warned_of_base: false,
                    has_warned_of_removal: false,
                });
            }
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        journal_path(&self.dump)
    }

    pub(super) fn has_writes(&self) -> bool {
        self.file.metadata().ok().is_none_or(|it| it.len() > HEADER_BYTES)
    }

    /// Writes a header that names `base`.
    pub(super) fn bind(&mut self, base: Option<FileIdentity>, config: &Config) -> io::Result<()> {
        self.header.port = guest::own_port(config);
        self.header.base = base;
        self.header.seen = None;
        self.header.inode = inode_id(&self.file.metadata()?);
        self.header.write(&self.file)
    }

    /// Returns a handle that writes at the end of the file.
    pub(super) fn open_end(&self) -> io::Result<File> {
        let mut file = self.file.try_clone()?;
        file.seek(SeekFrom::End(0))?;
        Ok(file)
    }

    pub(super) fn set_boot_id(&mut self, boot_id: Option<&str>) {
        if self.header.boot_id.as_deref() != boot_id {
            self.header.boot_id = boot_id.map(str::to_owned);
            self.update_header();
        }
    }

    /// Warns if the user has replaced the base. Otherwise keeps a change of its `ctime` from counting
    /// as an overwrite at the next start.
    pub(super) fn watch_base(&mut self) {
        if self.header.base.is_none() {
            return;
        }
        match fs::metadata(&self.dump).ok().filter(|present| self.header.is_base(present)) {
            Some(present) => {
                if self.header.record_base(&present)
                    || self.file.metadata().is_ok_and(|it| changed(&present) > changed(&it))
                {
                    self.update_header();
                }
            }
            // A save of this server or of a guest explains the change.
            None if next_path(&self.dump).exists() || guest::has_saved(&self.dump) => {}
            None if self.file.metadata().is_ok_and(|it| it.nlink() == 0) && !self.is_removed() => {}
            None if std::mem::replace(&mut self.has_warned_of_base, true) => {}
            None => tracing::warn!(
                "{} was moved, replaced or deleted. Until the next save, a restart does not load the \
                 present data. Run BGSAVE to protect it",
                self.dump.display()
            ),
        }
    }

    /// Returns `true`, once, if the user has removed the journal and a save can replace it. A base
    /// that the user has changed too must not be overwritten.
    pub(super) fn needs_replacement(&mut self) -> bool {
        if self.has_warned_of_removal || !self.is_removed() {
            return false;
        }
        self.has_warned_of_removal = match (self.header.base, fs::metadata(&self.dump)) {
            (Some(_), Ok(present)) => self.header.is_base(&present),
            (None, Err(_)) => self.dump.parent().is_some_and(Path::exists),
            _ => false,
        };
        if self.has_warned_of_removal {
            let path = self.path();
            tracing::warn!("{} was moved or deleted. Saving to replace it", path.display());
        }
        self.has_warned_of_removal
    }

    /// A save replaces the journal by renaming, so the path exists throughout.
    fn is_removed(&self) -> bool {
        matches!(self.path().try_exists(), Ok(false))
    }

    fn update_header(&self) {
        if let Err(error) = self.header.write(&self.file) {
            let (path, error) = (self.path(), error_text(&error));
            tracing::warn!("Failed to update the header of {}: {error}", path.display());
        }
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        fs::remove_file(self.path())?;
        guest::forget_all(&self.dump);
        Ok(())
    }

    /// Renames the journal so that no start replays it, or deletes it if it has no writes.
    pub(super) fn set_aside(self, reason: &str) -> io::Result<()> {
        if !self.has_writes() {
            return self.remove();
        }
        let target = with_suffix(&self.path(), &format!(".unused-{}", unix_ms()));
        fs::rename(self.path(), &target)?;
        guest::forget_all(&self.dump);
        tracing::warn!(
            "Not replaying the journal {}, because {reason}. It was set aside as {}",
            self.path().display(),
            target.display()
        );
        Ok(())
    }
}

pub(super) fn journal_path(dump: &Path) -> PathBuf {
    with_suffix(dump, ".journal")
}

pub(super) fn next_path(dump: &Path) -> PathBuf {
    with_suffix(dump, ".journal.next")
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}
