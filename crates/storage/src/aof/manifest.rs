//! The AOF manifest, which lists the files of an AOF in the format of Redis 7 and Valkey.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file appendonly.aof.1.incr.aof seq 1 type h
//! file appendonly.aof.2.incr.aof seq 2 type i
//! ```
//!
//! The *base* file holds a snapshot. The *incremental* files hold the later writes, in sequence
//! order. *History* files have been superseded by a newer base. Unknown keys are ignored for
//! forward compatibility.
//!
//! With strong consistency, the last line names a *guard*, an incremental file that stays empty:
//!
//! ```text
//! file appendonly.aof.3.guard.aof seq 3 type i base-bytes 4711 incr-files 1
//! ```
//!
//! Redis and Valkey append to the last file, so their writes cannot pass for those of this server.
//! The line also records the size of the base and the number of the other incremental files.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use tsubame_base::sys::{inherit_mode, replace_file};
use tsubame_config::{quote, split_args};

/// The length limit of a manifest line, including the newline.
const LINE_BYTES_MAX: usize = 1024;

/// A file that the manifest lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestEntry {
    pub name: OsString,
    pub seq: u64,
}

/// The parsed contents of a manifest file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Manifest {
    pub base: Option<ManifestEntry>,
    /// Newest first.
    pub history: Vec<ManifestEntry>,
    /// Without the guard, unless another program has written to it.
    pub incr_files: Vec<ManifestEntry>,
    /// When the manifest was read, the files did not match the line of the guard.
    pub is_damaged: bool,
    guard: Option<Guard>,
    /// The last sequence numbers assigned.
    base_seq: u64,
    incr_seq: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Guard {
    name: OsString,
    /// `None` until a manifest with the current base is written.
    base_bytes: Option<u64>,
}

/// The reason that a manifest is unusable. The messages match Valkey's log.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("Fatal error: can't open the AOF manifest file {path} for reading: {error}")]
    Open { path: String, error: io::Error },
    #[error("\n*** FATAL AOF MANIFEST FILE ERROR ***\n{place}\n{reason}")]
    Invalid { place: String, reason: &'static str },
}

impl Manifest {
    /// Reads the manifest at `path`. Returns `None` if it does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, ManifestError> {
        match fs::read(path) {
            Ok(text) => Self::parse(&text).map(|it| Some(it.check_guard(path))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ManifestError::Open { path: path.display().to_string(), error }),
        }
    }

    pub fn parse(text: &[u8]) -> Result<Self, ManifestError> {
        let mut manifest = Self::default();
        if text.is_empty() {
            let reason = "Found an empty AOF manifest";
            return Err(ManifestError::Invalid { place: String::new(), reason });
        }
        for (index, line) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
            manifest.add_line(line).map_err(|reason| {
                let line = String::from_utf8_lossy(line.trim_ascii());
                let place =
                    format!("Reading the manifest file, at line {}\n>>> '{line}'", index + 1);
                ManifestError::Invalid { place, reason }
            })?;
        }
        Ok(manifest)
    }

    /// Compares the files with the line of the guard, and takes an empty guard off the list.
    fn check_guard(mut self, path: &Path) -> Self {
        let Some(guard) = self.guard.take() else { return self };
        self.is_damaged |= guard.base_bytes != Some(self.base_len(path));
        let is_unused = |last: &mut ManifestEntry| {
            last.name == guard.name && file_len(&path.with_file_name(&last.name)) == 0
        };
        if let Some(last) = self.incr_files.pop_if(is_unused) {
            (self.incr_seq, self.guard) = (last.seq - 1, Some(guard));
        }
        self
    }

    fn base_len(&self, path: &Path) -> u64 {
        self.base.as_ref().map_or(0, |base| file_len(&path.with_file_name(&base.name)))
    }

    fn add_line(&mut self, line: &[u8]) -> Result<(), &'static str> {
        const INVALID: &str = "Invalid AOF manifest file format";
        if line.starts_with(b"#") {
            return Ok(());
        }
        if !line.ends_with(b"\n") || line.len() >= LINE_BYTES_MAX {
            return Err("The AOF manifest file contains too long line");
        }
        let tokens = split_args(line.trim_ascii()).ok_or(INVALID)?;
        if tokens.len() < 6 || !tokens.len().is_multiple_of(2) {
            return Err(INVALID);
        }
        let (mut name, mut seq, mut kind) = (None, 0, None);
        let (mut base_bytes, mut incr_count) = (None, None);
        for pair in tokens.chunks(2) {
            let value = &pair[1];
            let number = || std::str::from_utf8(value).ok().and_then(|n| n.parse::<u64>().ok());
            match pair[0].to_ascii_lowercase().as_slice() {
                b"file" if value.contains(&b'/') => {
                    return Err("File can't be a path, just a filename");
                }
                b"file" => name = Some(OsString::from_vec(value.clone())),
                b"seq" => seq = number().unwrap_or(0),
                b"base-bytes" => base_bytes = number(),
                b"incr-files" => incr_count = number(),
                b"type" => kind = value.first().copied(),
                _ => {}
            }
        }
        let (Some(name), Some(kind)) = (name.filter(|name| !name.is_empty()), kind) else {
            return Err(INVALID);
        };
        if seq == 0 {
            return Err(INVALID);
        }
        let entry = ManifestEntry { name, seq };
        match kind {
            b'b' if self.base.is_some() => return Err("Found duplicate base file information"),
            b'b' => {
                self.base_seq = seq;
                self.base = Some(entry);
            }
            b'h' => self.history.push(entry),
            b'i' if self.incr_files.last().is_some_and(|last| last.seq >= seq) => {
                return Err("Found a non-monotonic sequence number");
            }
            b'i' => {
                if let Some(count) = incr_count {
                    self.is_damaged |= count != self.incr_files.len() as u64;
                    self.guard = Some(Guard { name: entry.name.clone(), base_bytes });
                }
                self.incr_seq = seq;
                self.incr_files.push(entry);
            }
            _ => return Err("Unknown AOF file type"),
        }
        Ok(())
    }

    pub fn to_text(&self) -> Vec<u8> {
        let base = self.base.iter().map(|entry| (entry, 'b'));
        let history = self.history.iter().map(|entry| (entry, 'h'));
        let incr_files = self.incr_files.iter().map(|entry| (entry, 'i'));
        let mut text = Vec::new();
        for (ManifestEntry { name, seq }, kind) in base.chain(history).chain(incr_files) {
            push_line(&mut text, name, &format!("seq {seq} type {kind}"));
        }
        if let Some(Guard { name, base_bytes: Some(bytes) }) = &self.guard {
            let (seq, count) = (self.incr_seq + 1, self.incr_files.len());
            let fields = format!("seq {seq} type i base-bytes {bytes} incr-files {count}");
            push_line(&mut text, name, &fields);
        }
        text
    }

    /// Atomically replaces the file at `path`. The base must be complete and have its final name.
    pub fn write(&mut self, path: &Path) -> io::Result<()> {
        let base_len = self.base_len(path);
        if let Some(guard) = &mut self.guard {
            guard.base_bytes.get_or_insert(base_len);
            fs::File::create(path.with_file_name(&guard.name))?;
        }
        self.inherit_modes(path)?;
        replace_file(path, &self.to_text())
    }

    /// Gives each file that the manifest at `path` does not list the mode of its predecessor there.
    fn inherit_modes(&self, path: &Path) -> io::Result<()> {
        let Ok(Some(old)) = Self::read(path) else { return Ok(()) };
        let last = old.incr_files.last().or(old.base.as_ref());
        let bases = self.base.iter().map(|new| (new, old.base.as_ref().or(last)));
        for (new, predecessor) in bases.chain(self.incr_files.iter().map(|new| (new, last))) {
            let file = path.with_file_name(&new.name);
            let is_new = old.files().all(|it| it.name != new.name) && file.exists();
            if let Some(predecessor) = predecessor.filter(|_| is_new) {
                inherit_mode(&file, &path.with_file_name(&predecessor.name))?;
            }
        }
        Ok(())
    }

    /// Returns the base and incremental files in load order.
    pub fn files(&self) -> impl Iterator<Item = &ManifestEntry> {
        self.base.iter().chain(&self.incr_files)
    }

    /// Adds an incremental file and returns its name. `prefix` is `appendfilename`.
    pub fn add_incr_file(&mut self, prefix: &OsStr) -> OsString {
        self.incr_seq += 1;
        let name = file_name(prefix, self.incr_seq, "incr.aof");
        self.incr_files.push(ManifestEntry { name: name.clone(), seq: self.incr_seq });
        name
    }

    pub fn has_guard(&self) -> bool {
        self.guard.is_some()
    }

    /// Adds a guard, which [`Manifest::write`] creates. `prefix` is `appendfilename`.
    pub fn add_guard(&mut self, prefix: &OsStr) {
        let name = file_name(prefix, self.incr_seq + 1, "guard.aof");
        self.guard = Some(Guard { name, base_bytes: None });
    }

    /// Returns the entry for the next base file. `suffix` is its format: `rdb` or `aof`.
    pub fn next_base(&self, prefix: &OsStr, suffix: &str) -> ManifestEntry {
        let seq = self.base_seq + 1;
        ManifestEntry { name: file_name(prefix, seq, &format!("base.{suffix}")), seq }
    }

    /// Installs a new base. The old base and the incremental files before `first_incr_seq` become
    /// history.
    pub fn replace_base(&mut self, base: ManifestEntry, first_incr_seq: u64) {
        let kept = self.incr_files.partition_point(|entry| entry.seq < first_incr_seq);
        self.base_seq = base.seq;
        self.guard.iter_mut().for_each(|guard| guard.base_bytes = None);
        let old = self.base.replace(base).into_iter().chain(self.incr_files.drain(..kept));
        old.for_each(|entry| self.history.insert(0, entry));
    }

    /// Creates a manifest whose base is a single-file AOF from before Redis 7.
    pub fn for_legacy_file(name: OsString) -> Self {
        Self { base: Some(ManifestEntry { name, seq: 1 }), base_seq: 1, ..Self::default() }
    }
}

/// Returns the path of the manifest, such as `appendonly.aof.manifest` for `appendonly.aof`.
pub fn manifest_path(dir: &Path, prefix: &OsStr) -> PathBuf {
    let mut name = prefix.to_owned();
    name.push(".manifest");
    dir.join(name)
}

/// Returns 0 if the file is missing.
fn file_len(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

fn push_line(text: &mut Vec<u8>, name: &OsStr, fields: &str) {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    let name = match name.as_bytes().iter().all(is_plain) {
        true => name.as_bytes().to_vec(),
        false => quote(name.as_bytes()),
    };
    text.extend([b"file ", &name[..], b" ", fields.as_bytes(), b"\n"].concat());
}

fn file_name(prefix: &OsStr, seq: u64, suffix: &str) -> OsString {
    let mut name = prefix.to_owned();
    name.push(format!(".{seq}.{suffix}"));
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Manifest {
        Manifest::parse(text.as_bytes()).expect("the manifest is valid")
    }

    fn rejection_reason(text: &str) -> &'static str {
        match Manifest::parse(text.as_bytes()) {
            Err(ManifestError::Invalid { reason, .. }) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn manifest_round_trips_with_quoted_names() {
        let text = "file \"a b\\\"c.2.base.rdb\" seq 2 type b\nfile x.1.incr.aof seq 1 type h\n\
                    file x.2.incr.aof seq 2 type i\nfile x.4.incr.aof seq 4 type i\n";
        let manifest = parsed(text);
        assert_eq!(
            manifest.base.as_ref().map(|base| base.name.as_bytes()),
            Some(&b"a b\"c.2.base.rdb"[..])
        );
        assert_eq!(String::from_utf8(manifest.to_text()).expect("text"), text);
    }

    #[test]
    fn unknown_keys_and_comments_are_skipped() {
        let manifest = parsed("#hi\nFILE a SEQ 1 startoffset 12 TYPE i\n");
        assert_eq!(manifest, parsed("file a seq 1 type i\n"));
    }

    #[test]
    fn invalid_manifest_is_rejected_with_valkeys_message() {
        let long = format!("file {} seq 1 type b\n", "a".repeat(1024));
        for (text, reason) in [
            ("", "Found an empty AOF manifest"),
            ("\n", "Invalid AOF manifest file format"),
            ("file a seq 1\n", "Invalid AOF manifest file format"),
            ("file a seq x type b\n", "Invalid AOF manifest file format"),
            ("file a seq 1 type b", "The AOF manifest file contains too long line"),
            (&long, "The AOF manifest file contains too long line"),
            ("file a/b seq 1 type b\n", "File can't be a path, just a filename"),
            ("file a seq 1 type x\n", "Unknown AOF file type"),
            ("file a seq 1 type b\nfile b seq 2 type b\n", "Found duplicate base file information"),
            ("file a seq 2 type i\nfile b seq 2 type i\n", "Found a non-monotonic sequence number"),
        ] {
            assert_eq!(rejection_reason(text), reason, "{text}");
        }
    }

    #[test]
    fn new_base_moves_earlier_files_to_history() {
        let prefix = OsStr::new("a");
        let mut manifest = Manifest::default();
        manifest.replace_base(manifest.next_base(prefix, "rdb"), 0);
        manifest.add_incr_file(prefix);
        manifest.add_incr_file(prefix);
        manifest.replace_base(manifest.next_base(prefix, "aof"), 2);
        assert_eq!(
            String::from_utf8(manifest.to_text()).expect("text"),
            "file a.2.base.aof seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
             file a.1.base.rdb seq 1 type h\nfile a.2.incr.aof seq 2 type i\n"
        );
        manifest.replace_base(manifest.next_base(prefix, "rdb"), u64::MAX);
        assert_eq!(
            manifest.add_incr_file(prefix),
            "a.3.incr.aof",
            "sequence numbers are not reused"
        );
    }
}
