//! Transfers `DUMP` payloads and holds exported commands of any size, with bounded memory.
//!
//! The client crate holds each request and reply as a whole, so this module has connections of its
//! own. A long payload passes through a temporary file.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io::{self, Cursor, Read, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::io::{ReadHalf, WriteHalf};
use tsubame_base::CompactSort;
use tsubame_client::Slot;
use tsubame_cluster::SlotSet;
use tsubame_storage::oplog::write_command;
use tsubame_storage::rdb::{self, Checksum, Format};
use tsubame_transport::peer::{PeerConnection, PeerError, Reply, Transfer};

use super::{Key, is_refusal};
use crate::common::{Connector, Deployment, RawStream};

/// The RDB version and the checksum.
pub(super) const FOOTER_BYTES: usize = 10;
/// The first byte of a payload is its type.
const STRING_TYPE: u8 = 0;
const MODULE_TYPE: u8 = 7;
/// The values that one read holds in memory have at most this size together.
const MEMORY_BYTES_MAX: u64 = 8 << 20;
const BUFFER_BYTES: usize = 64 << 10;
/// A transfer fails if it makes no progress for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A serialized value.
#[derive(Default)]
pub(super) struct Payload {
    /// All of the payload, or only its first bytes if it is in `file`.
    pub(super) bytes: Bytes,
    /// It has no name, so it disappears with the process.
    file: Option<File>,
    file_len: u64,
}

/// The replies for one key.
pub(super) enum Dumped {
    Absent,
    /// The payload, and the reply to the expiry command.
    Value(Payload, i64),
    Refused,
}

/// Chunks of commands. Those that do not fit in memory follow in a file, each after its length.
#[derive(Default)]
pub(super) struct Spool {
    chunks: Vec<Vec<u8>>,
    file: Option<(File, usize)>,
}

/// The memory that remains for the values of one read.
pub(super) struct Room {
    bytes: Cell<u64>,
    /// Only the read of a single key may use a file. Others fail with [`TransferError::TooLarge`].
    may_use_file: bool,
}

pub(super) trait Source: Read + Seek {}

impl<T: Read + Seek> Source for T {}

/// Why a transfer has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Client(#[from] tsubame_client::Error),
    #[error("a slot has no owner")]
    NoOwner,
    #[error("cannot write a temporary file in {}: {}. Set TMPDIR", std::env::temp_dir().display(), .0)]
    TemporaryFile(io::Error),
    /// The values of several keys do not fit in memory. Each key can be read by itself.
    #[error("the values are too large")]
    TooLarge,
}

type Result<T> = std::result::Result<T, TransferError>;

/// The connections to one database of all primaries of one side.
pub(super) struct PayloadClient {
    connector: Connector,
    database: u32,
    primaries: Vec<Primary>,
}

struct Primary {
    address: String,
    slots: SlotSet,
    /// A connection returns here only after a complete exchange.
    idle: RefCell<Option<Connection>>,
}

struct Connection {
    reader: Reader,
    writer: PeerConnection<WriteHalf<RawStream>>,
}

type Reader = PeerConnection<ReadHalf<RawStream>>;

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, ..Self::default() }
    }
}

impl Payload {
    pub(super) fn len(&self) -> u64 {
        if self.is_in_file() { self.file_len } else { self.bytes.len() as u64 }
    }

    pub(super) fn is_string(&self) -> bool {
        self.bytes.first() == Some(&STRING_TYPE)
    }

    pub(super) fn is_module(&self) -> bool {
        self.bytes.first() == Some(&MODULE_TYPE)
    }

    /// Gives an intact module value a footer that Tsubame accepts. Such a value has its own
    /// version, and the same form in all RDB versions.
    pub(super) fn normalize_module_version(&mut self) -> Result<()> {
        let Some(len) = self.len().checked_sub(FOOTER_BYTES as u64) else { return Ok(()) };
        if !self.is_module() || rdb::parse_payload(self.open()).is_ok() {
            return Ok(());
        }
        let (mut checksums, mut footer) = ([Checksum::new(), Checksum::new()], [0; FOOTER_BYTES]);
        for checksum in &mut checksums {
            let mut source = self.open();
            source.rewind()?;
            io::copy(&mut source.by_ref().take(len), checksum)?;
            source.read_exact(&mut footer)?;
        }
        let ([mut old, mut new], version) = (checksums, Format::Redis10.version().to_le_bytes());
        old.update(&footer[..2]);
        new.update(&version);
        if old.value().to_le_bytes() == footer[2..] {
            let footer = [&version[..], &new.value().to_le_bytes()].concat();
            match &self.file {
                Some(file) => {
                    file.write_all_at(&footer, len).map_err(TransferError::TemporaryFile)?
                }
                None => self.bytes = [&self.bytes[..len as usize], &footer].concat().into(),
            }
        }
        Ok(())
    }

    pub(super) fn is_in_file(&self) -> bool {
        self.file.is_some()
    }

    /// Returns a reader at an arbitrary position. Readers of one payload share that position.
    pub(super) fn open(&self) -> Box<dyn Source + '_> {
        match &self.file {
            Some(file) => Box::new(file),
            None => Box::new(Cursor::new(&self.bytes[..])),
        }
    }

    /// Appends to a payload that is in a file, or has no bytes yet.
    fn append_to_file(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes.len() < BUFFER_BYTES {
            self.bytes = [&self.bytes[..], bytes].concat().into();
        }
        let file = self.file.take().map_or_else(create_temporary_file, Ok)?;
        self.file_len += bytes.len() as u64;
        self.file.insert(file).write_all(bytes)
    }
}

impl Spool {
    pub(super) fn push(&mut self, chunk: Vec<u8>, room: &Room) -> Result<()> {
        if self.file.is_none() && room.take(chunk.capacity() as u64)? {
            self.chunks.push(chunk);
            return Ok(());
        }
        let mut append = || {
            let new = || create_temporary_file().map(|file| (file, 0));
            let (file, count) = self.file.take().map_or_else(new, Ok)?;
            let (file, _) = self.file.insert((file, count + 1));
            file.write_all(&chunk.len().to_le_bytes())?;
            file.write_all(&chunk)
        };
        append().map_err(TransferError::TemporaryFile)
    }

    pub(super) fn chunks(&self) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
        self.file.iter().try_for_each(|(file, _)| Seek::rewind(&mut &*file))?;
        let files = self.file.iter().flat_map(|(file, count)| std::iter::repeat_n(file, *count));
        let stored = files.map(|mut file| {
            let mut len = [0; size_of::<usize>()];
            file.read_exact(&mut len)?;
            let mut chunk = vec![0; usize::from_le_bytes(len)];
            file.read_exact(&mut chunk).map(|()| chunk)
        });
        Ok(self.chunks.iter().cloned().map(Ok).chain(stored))
    }
}

impl Room {
    pub(super) fn new(is_single_key: bool) -> Self {
        Self { bytes: Cell::new(MEMORY_BYTES_MAX), may_use_file: is_single_key }
    }

    /// Returns `true` if `len` bytes fit in memory, and `false` if they must go to a file.
    fn take(&self, len: u64) -> Result<bool> {
        match self.bytes.get().checked_sub(len) {
            Some(rest) => self.bytes.set(rest),
            None if self.may_use_file => return Ok(false),
            None => return Err(TransferError::TooLarge),
        }
        Ok(true)
    }
}

impl PayloadClient {
    pub(super) fn new(side: &Deployment, database: u32) -> Self {
        let primaries = side.primaries.iter().zip(&side.slots).map(|(node, slots)| Primary {
            address: node.address.clone(),
            slots: slots.clone(),
            idle: RefCell::default(),
        });
        Self { connector: side.connector.clone(), database, primaries: primaries.collect() }
    }

    /// Reads the keys, each with the reply to `expiry_command`.
    pub(super) async fn dump(
        &self,
        keys: &[&Key],
        expiry_command: &str,
        room: &Room,
    ) -> Result<Vec<Dumped>> {
        let read = async |primary: &Primary| {
            let own = keys
                .iter()
                .copied()
                .enumerate()
                .filter(|it| primary.slots.contains(Slot::of(it.1).get()));
            let (indexes, own): (Vec<usize>, Vec<&Key>) = own.unzip();
            if own.is_empty() {
                return Ok(Vec::new());
            }
            let mut connection = self.connect(primary).await?;
            let dumps = match connection.dump(&own, expiry_command, room).await {
                // A value in tiered storage is larger than the memory of the source.
                Err(TransferError::Peer(PeerError::Rejected(error)))
                    if error.starts_with("OOM") =>
                {
                    let [key] = keys else { return Err(TransferError::TooLarge) };
                    connection = self.connect(primary).await?;
                    vec![connection.dump_pieces(key, expiry_command).await?]
                }
                result => result?,
            };
            primary.idle.replace(Some(connection));
            Ok(indexes.into_iter().zip(dumps).collect())
        };
        let mut dumps: Vec<(usize, Dumped)> =
            try_join_all(self.primaries.iter().map(read)).await?.into_iter().flatten().collect();
        if dumps.len() != keys.len() {
            return Err(TransferError::NoOwner);
        }
        dumps.compact_sort_by_key(|(index, _)| *index);
        Ok(dumps.into_iter().map(|(_, dump)| dump).collect())
    }

    /// Creates a key without a TTL. Fails if it exists, unless `replaces`.
    pub(super) async fn restore(
        &self,
        key: &[u8],
        payload: &Payload,
        replaces: bool,
    ) -> Result<()> {
        let primary = self.primaries.iter().find(|it| it.slots.contains(Slot::of(key).get()));
        let primary = primary.ok_or(TransferError::NoOwner)?;
        // The connection is not kept, because the target may close it before the next use.
        let Connection { mut reader, mut writer } = self.connect(primary).await?;
        let mut source = payload.open();
        let len = source.seek(io::SeekFrom::End(0))?;
        source.rewind()?;
        let (count, tail) = if replaces { (5, "\r\n$7\r\nREPLACE\r\n") } else { (4, "\r\n") };
        let head = format!("*{count}\r\n$7\r\nRESTORE\r\n${}\r\n", key.len());
        let head = [head.as_bytes(), key, format!("\r\n$1\r\n0\r\n${len}\r\n").as_bytes()].concat();
        let mut request = Read::chain(&head[..], source).chain(tail.as_bytes());
        let (mut buffer, mut sent) = (vec![0; BUFFER_BYTES], Ok(()));
        while let (Ok(()), len @ 1..) = (&sent, request.read(&mut buffer)?) {
            sent = writer.write(&buffer[..len]).await;
        }
        match (sent, reader.read_reply(0).await.and_then(Reply::into_status)) {
            // The target explains why it has closed the connection.
            (_, Err(error @ PeerError::Rejected(_))) | (Ok(()), Err(error)) => Err(error.into()),
            (sent, _) => Ok(sent?),
        }
    }

    async fn connect(&self, primary: &Primary) -> Result<Connection> {
        if let Some(connection) = primary.idle.take() {
            return Ok(connection);
        }
        let mut connection = self.connector.connect_peer(&primary.address, IDLE_TIMEOUT).await?;
        if self.database != 0 {
            connection.request(&["SELECT", &self.database.to_string()]).await?.into_status()?;
        }
        // The reads must not change which keys the source evicts. It may refuse this command.
        connection.request(&["CLIENT", "NO-TOUCH", "ON"]).await?;
        let (reader, writer) = connection.into_split();
        Ok(Connection { reader, writer })
    }
}

impl Connection {
    async fn dump(&mut self, keys: &[&Key], expiry: &str, room: &Room) -> Result<Vec<Dumped>> {
        let (Self { reader, writer }, mut request) = (self, Vec::new());
        for (key, name) in keys.iter().flat_map(|key| [(key, "DUMP"), (key, expiry)]) {
            write_command(&mut request, [name.as_bytes(), &key[..]].into_iter());
        }
        let receive = async {
            let mut dumps = Vec::with_capacity(keys.len());
            for _ in keys {
                let payload = match reader.start_bulk().await {
                    Ok(Some(transfer)) => Ok(read_payload(reader, transfer, room).await?),
                    Ok(None) => Err(Dumped::Absent),
                    Err(PeerError::Rejected(error)) if is_refusal(&error) => Err(Dumped::Refused),
                    Err(error) => return Err(error.into()),
                };
                dumps.push(with_expiry(payload, reader).await?);
            }
            Ok(dumps)
        };
        // The server may stop reading until its replies have been received.
        let send = async { Ok(writer.write(&request).await?) };
        tokio::try_join!(send, receive).map(|((), dumps)| dumps)
    }

    /// Reads a key of a Tsubame server with `DUMP-PIECES`.
    async fn dump_pieces(&mut self, key: &[u8], expiry: &str) -> Result<Dumped> {
        let (Self { reader, writer }, mut payload, mut offset) = (self, Payload::default(), 0u64);
        loop {
            writer.send(&[&b"DUMP-PIECES"[..], key, offset.to_string().as_bytes()]).await?;
            let transfer = match reader.start_bulk().await {
                // The server reads only a few values in pieces at a time.
                Err(PeerError::Rejected(error)) if error.starts_with("TRYAGAIN") => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                transfer => transfer?,
            };
            let Some(transfer) = transfer else { return Ok(Dumped::Absent) };
            match read_to_file(reader, transfer, &mut payload).await? {
                0 => break,
                len => offset += len,
            }
        }
        writer.send(&[expiry.as_bytes(), key]).await?;
        with_expiry(Ok(payload), reader).await
    }
}

async fn read_payload(reader: &mut Reader, mut transfer: Transfer, room: &Room) -> Result<Payload> {
    let (len, mut payload) = (transfer.remaining_bytes().unwrap_or(u64::MAX), Payload::default());
    if room.take(len)? {
        let mut bytes = Vec::with_capacity(len as usize);
        while let Some(chunk) = reader.next_chunk(&mut transfer).await? {
            bytes.extend_from_slice(&chunk);
        }
        payload.bytes = bytes.into();
    } else {
        read_to_file(reader, transfer, &mut payload).await?;
    }
    Ok(payload)
}

/// Reads the reply to the expiry command, which follows a payload or the reason why there is none.
async fn with_expiry(
    payload: std::result::Result<Payload, Dumped>,
    reader: &mut Reader,
) -> Result<Dumped> {
    match reader.read_reply(0).await? {
        Reply::Integer(expiry) => Ok(payload.map_or_else(|it| it, |it| Dumped::Value(it, expiry))),
        Reply::Error(error) if is_refusal(&error) => Ok(Dumped::Refused),
        other => Err(other.unexpected().into()),
    }
}

/// Appends a bulk string to the file of `payload`, and returns its length.
async fn read_to_file(
    reader: &mut Reader,
    mut transfer: Transfer,
    payload: &mut Payload,
) -> Result<u64> {
    let mut len = 0;
    while let Some(chunk) = reader.next_chunk(&mut transfer).await? {
        payload.append_to_file(&chunk).map_err(TransferError::TemporaryFile)?;
        len += chunk.len() as u64;
    }
    Ok(len)
}

fn create_temporary_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("tsubame-import-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}
