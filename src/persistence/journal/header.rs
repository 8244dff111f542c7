//! The first line of a journal, which binds it to its base.
//!
//! ```text
//! #tsubame-journal.1?:{"base":{"checksum":…},"inode":…}          \r\n    512 bytes
//! ```

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use tsubame_storage::extension::{JOURNAL_TAG, UnknownExtension};
use xxhash_rust::xxh3::Xxh3Default;

use super::seal;
use crate::persistence::checkpoint::hash_both_ends;

/// One sector, so that an update is atomic.
pub(in crate::persistence) const HEADER_BYTES: u64 = 512;

/// Seconds and nanoseconds.
type FileTime = (i64, i64);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    /// `None` if the journal starts from an empty data set.
    pub(super) base: Option<FileIdentity>,
    /// The inode of the journal itself. See [`inode_id`].
    pub(super) inode: u64,
    /// The journal continues the base without the keys that had expired by this Unix time.
    pub(super) expiry_cutoff_ms: u64,
    /// The journal has every acknowledged write, as long as the machine has this boot ID.
    pub(super) boot_id: Option<String>,
    /// The port of the server that writes the journal, or 0 if it is unknown.
    #[serde(default)]
    pub(super) port: u16,
    /// The `ctime` of the base when it was last seen with its seal.
    #[serde(default)]
    pub(super) seen: Option<FileTime>,
}

/// What tells a snapshot from other files, and from copies of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileIdentity {
    pub(super) checksum: u64,
    pub(super) len: u64,
    inode: u64,
    modified: FileTime,
    /// The owner, group, mode and number of links. A change of these explains a later `changed`.
    attributes: [u64; 4],
    /// See [`seal::sectors`].
    seal: Option<u64>,
    /// The `ctime`. It is not stored, because a rename changes it.
    #[serde(skip)]
    changed: FileTime,
}

/// The present state of a journal's inode.
#[derive(Debug, Clone, Copy)]
pub(super) struct JournalInode {
    number: u64,
    /// The time of the last write, if nothing else has changed the inode since.
    written: Option<FileTime>,
}

impl FileIdentity {
    /// Returns `None` if there is no such file.
    pub(super) fn of_path(path: &Path) -> io::Result<Option<Self>> {
        match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => Self::of(&file?).map(Some),
        }
    }

    pub(super) fn of(file: &File) -> io::Result<Self> {
        let (it, mut hasher) = (file.metadata()?, Xxh3Default::new());
        hash_both_ends(file, it.len(), &mut hasher)?;
        Ok(Self {
            checksum: hasher.digest(),
            len: it.len(),
            inode: inode_id(&it),
            modified: (it.mtime(), it.mtime_nsec()),
            attributes: [it.uid().into(), it.gid().into(), it.mode().into(), it.nlink()],
            seal: seal::sectors(&it),
            changed: changed(&it),
        })
    }

    fn has_seal(&self, seal: Option<u64>) -> bool {
        seal.is_some() && self.seal == seal
    }

    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        (self.checksum, self.len) == (other.checksum, other.len)
    }
}

impl JournalInode {
    pub(super) fn of(journal: &Metadata) -> Self {
        let modified = (journal.mtime(), journal.mtime_nsec());
        Self {
            number: inode_id(journal),
            written: Some(modified).filter(|it| *it == changed(journal)),
        }
    }

    /// For a journal whose base was renamed into place after its last write.
    pub(super) fn without_times(self) -> Self {
        Self { written: None, ..self }
    }
}

impl Header {
    /// Returns `None` if the header is missing or damaged.
    pub(super) fn read(journal: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES as usize];
        match journal.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            result => result?,
        }
        let line = str::from_utf8(&bytes).ok().and_then(|it| it.strip_prefix('#')?.split_once(':'));
        match line {
            Some((JOURNAL_TAG, json)) => Ok(serde_json::from_str(json).ok()),
            Some((tag, _)) if tag.split('.').next() == JOURNAL_TAG.split('.').next() => {
                Err(io::Error::other(UnknownExtension { tag: tag.escape_default().to_string() }))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn write(&self, journal: &File) -> io::Result<()> {
        let text = format!("#{JOURNAL_TAG}:{}", serde_json::to_string(self)?);
        let line = format!("{text:<width$}\r\n", width = HEADER_BYTES as usize - 2);
        assert_eq!(line.len() as u64, HEADER_BYTES, "the fields have bounded lengths");
        journal.write_all_at(line.as_bytes(), 0)
    }

    /// Returns `true` if `snapshot` is the base of the journal, and not a copy that has replaced it.
    pub(super) fn continues(&self, journal: JournalInode, snapshot: Option<&FileIdentity>) -> bool {
        let (Some(base), Some(snapshot)) = (&self.base, snapshot) else {
            return self.base.is_none() && snapshot.is_none();
        };
        if journal.number != self.inode {
            // Both files were copied, or the file system does not keep inode numbers.
            return base.has_content_of(snapshot);
        }
        let is_overwritten = journal.written.is_some_and(|written| {
            self.was_truncated(snapshot.seal, snapshot.changed)
                || snapshot.changed > written && snapshot.attributes == base.attributes
        });
        let has_times = base.modified == snapshot.modified && !is_overwritten;
        base.has_content_of(snapshot)
            && base.inode == snapshot.inode
            && (base.has_seal(snapshot.seal) || has_times)
    }

    /// Like [`Header::continues`] for a running server, which does not read the file again.
    pub(super) fn is_base(&self, file: &Metadata) -> bool {
        let Some(base) = &self.base else { return false };
        let seal = seal::sectors(file);
        let has_time = base.modified == (file.mtime(), file.mtime_nsec())
            && !self.was_truncated(seal, changed(file));
        let has_seal = base.has_seal(seal) && base.len == file.len();
        base.inode == inode_id(file) && (has_time || has_seal)
    }

    /// Records the present state of the base. Returns `true` if the header has changed.
    pub(super) fn record_base(&mut self, file: &Metadata) -> bool {
        let has_seal = self.base.is_some_and(|base| base.has_seal(seal::sectors(file)));
        let seen = has_seal.then(|| changed(file));
        std::mem::replace(&mut self.seen, seen) != seen
    }

    /// A seal can also be lost to a power failure or to the file system's housekeeping, but neither
    /// advances the `ctime`.
    fn was_truncated(&self, seal: Option<u64>, changed: FileTime) -> bool {
        seal.is_none() && self.seen.is_some_and(|seen| changed > seen)
    }
}

/// Combines the inode number with the time of birth, because a new file can reuse the number.
pub(in crate::persistence) fn inode_id(file: &Metadata) -> u64 {
    let birth = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    file.ino() ^ birth.map_or(0, |it| it.as_nanos() as u64)
}

pub(super) fn changed(file: &Metadata) -> FileTime {
    (file.ctime(), file.ctime_nsec())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: FileIdentity = FileIdentity {
        checksum: 1,
        len: 100,
        inode: 7,
        modified: (10, 0),
        attributes: [0, 0, 0o644, 1],
        seal: None,
        changed: (11, 0),
    };
    const JOURNAL: JournalInode = JournalInode { number: 8, written: Some((20, 0)) };

    #[test]
    fn journal_continues_only_the_file_that_it_was_written_for() {
        let header = Header { base: Some(BASE), inode: JOURNAL.number, ..Header::default() };
        let touched = FileIdentity { changed: (30, 0), ..BASE };
        let copy = FileIdentity { inode: 9, modified: (30, 0), ..touched };
        let copied_journal = JournalInode { number: 10, ..JOURNAL };
        for (action, journal, snapshot, continues) in [
            ("nothing", JOURNAL, Some(BASE), true),
            ("rm", JOURNAL, None, false),
            ("mv", JOURNAL, Some(FileIdentity { inode: 9, ..BASE }), false),
            ("cp", JOURNAL, Some(FileIdentity { modified: (15, 0), ..BASE }), false),
            ("cp -p", JOURNAL, Some(touched), false),
            ("an edit", JOURNAL, Some(FileIdentity { checksum: 2, ..BASE }), false),
            (
                "chown",
                JOURNAL,
                Some(FileIdentity { attributes: [5, 0, 0o644, 1], ..touched }),
                true,
            ),
            ("chown -R", JOURNAL.without_times(), Some(touched), true),
            ("cp -r", copied_journal, Some(copy), true),
            ("cp -r, then mv", copied_journal, Some(FileIdentity { len: 99, ..copy }), false),
        ] {
            assert_eq!(header.continues(journal, snapshot.as_ref()), continues, "{action}");
        }
        let sealed =
            Header { base: Some(FileIdentity { seal: Some(40), ..BASE }), ..header.clone() };
        for (action, seal, continues) in [("touch", Some(40), true), ("cp", None, false)] {
            let snapshot = FileIdentity { modified: (30, 0), seal, ..touched };
            assert_eq!(sealed.continues(JOURNAL, Some(&snapshot)), continues, "{action}");
        }
        let seen = Header { seen: Some(BASE.changed), ..sealed };
        for (action, changed, continues) in [
            ("cp -p before the last write", (15, 0), false),
            ("housekeeping", BASE.changed, true),
            ("power failure", (10, 0), true),
        ] {
            let snapshot = FileIdentity { changed, ..BASE };
            assert_eq!(seen.continues(JOURNAL, Some(&snapshot)), continues, "{action}");
        }
        let without_base = Header { base: None, ..header };
        assert!(without_base.continues(JOURNAL, None));
        assert!(!without_base.continues(JOURNAL, Some(&BASE)));
    }

    #[test]
    fn largest_header_fits_its_line() {
        let time = (i64::MIN, 999_999_999);
        let (checksum, len, inode) = (u64::MAX, u64::MAX, u64::MAX);
        let (attributes, seal) = ([u64::MAX; 4], Some(u64::MAX));
        let base =
            FileIdentity { checksum, len, inode, modified: time, attributes, seal, changed: time };
        let boot_id = Some("f".repeat(36));
        let header = Header {
            base: Some(base),
            inode,
            expiry_cutoff_ms: u64::MAX,
            boot_id,
            port: u16::MAX,
            seen: Some(time),
        };
        let json = serde_json::to_string(&header).unwrap();
        assert!(JOURNAL_TAG.len() + json.len() + 4 <= HEADER_BYTES as usize, "{json}");
    }
}
