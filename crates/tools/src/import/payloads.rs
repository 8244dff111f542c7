//! Transfers `DUMP` payloads of any size with bounded memory.
//!
//! The client crate holds each request and reply as a whole, so this module has connections of its
//! own. A long payload passes through a temporary file.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io::{self, Cursor, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::io::{ReadHalf, WriteHalf};
use tsubame_client::Slot;
use tsubame_cluster::SlotSet;
use tsubame_storage::oplog::write_command;
use tsubame_transport::peer::{PeerConnection, PeerError, Reply, Transfer};

use super::keys::Key;
use crate::common::{Connector, Deployment, RawStream};

/// The payloads that one read holds in memory have at most this size together.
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
}

/// A payload and the reply to `PTTL`. `None` if the key does not exist.
pub(super) type Dumped = Option<(Payload, i64)>;

pub(super) trait Source: Read + Seek {}

impl<T: Read + Seek> Source for T {}

/// Why a transfer has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("a slot has no owner")]
    NoOwner,
    #[error("cannot write a temporary file in {}: {}. Set TMPDIR", std::env::temp_dir().display(), .0)]
    TemporaryFile(io::Error),
    /// The payloads of several keys do not fit in memory. Each key can be read by itself.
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

impl Payload {
    pub(super) fn in_memory(bytes: Bytes) -> Self {
        Self { bytes, file: None }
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
        self.file.insert(file).write_all(bytes)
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

    /// Reads the keys. Only the payload of a single key can be in a file: several keys fail with
    /// [`TransferError::TooLarge`] instead.
    pub(super) async fn dump(&self, keys: &[Key]) -> Result<Vec<Dumped>> {
        let room = Cell::new(MEMORY_BYTES_MAX);
        let read = async |primary: &Primary| {
            let own =
                keys.iter().enumerate().filter(|it| primary.slots.contains(Slot::of(it.1).get()));
            let (indexes, own): (Vec<usize>, Vec<&Key>) = own.unzip();
            if own.is_empty() {
                return Ok(Vec::new());
            }
            let mut connection = self.connect(primary).await?;
            let dumps = match connection.dump(&own, &room, keys.len() == 1).await {
                // A value in tiered storage is larger than the memory of the source.
                Err(TransferError::Peer(PeerError::Rejected(error)))
                    if error.starts_with("OOM") =>
                {
                    let [key] = keys else { return Err(TransferError::TooLarge) };
                    connection = self.connect(primary).await?;
                    vec![connection.dump_pieces(key).await?]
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
        dumps.sort_unstable_by_key(|(index, _)| *index);
        Ok(dumps.into_iter().map(|(_, dump)| dump).collect())
    }

    /// Creates or replaces a key without a TTL.
    pub(super) async fn restore(&self, key: &[u8], payload: &Payload) -> Result<()> {
        let primary = self.primaries.iter().find(|it| it.slots.contains(Slot::of(key).get()));
        let primary = primary.ok_or(TransferError::NoOwner)?;
        // The connection is not kept, because the target may close it before the next use.
        let Connection { mut reader, mut writer } = self.connect(primary).await?;
        let mut source = payload.open();
        let len = source.seek(io::SeekFrom::End(0))?;
        source.rewind()?;
        let head = format!("*5\r\n$7\r\nRESTORE\r\n${}\r\n", key.len());
        let head = [head.as_bytes(), key, format!("\r\n$1\r\n0\r\n${len}\r\n").as_bytes()].concat();
        let mut request = Read::chain(&head[..], source).chain(&b"\r\n$7\r\nREPLACE\r\n"[..]);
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
        let (reader, writer) = connection.into_split();
        Ok(Connection { reader, writer })
    }
}

impl Connection {
    /// `room` is the memory that remains for payloads.
    async fn dump(
        &mut self,
        keys: &[&Key],
        room: &Cell<u64>,
        may_use_file: bool,
    ) -> Result<Vec<Dumped>> {
        let (Self { reader, writer }, mut request) = (self, Vec::new());
        for (key, name) in keys.iter().flat_map(|key| [(key, b"DUMP"), (key, b"PTTL")]) {
            write_command(&mut request, [&name[..], &key[..]].into_iter());
        }
        let receive = async {
            let mut dumps = Vec::new();
            for _ in keys {
                let mut payload = None;
                if let Some(mut transfer) = reader.start_bulk().await? {
                    let len = transfer.remaining_bytes().unwrap_or(u64::MAX);
                    let payload = payload.insert(Payload::default());
                    if let Some(rest) = room.get().checked_sub(len) {
                        room.set(rest);
                        let mut bytes = Vec::with_capacity(len as usize);
                        while let Some(chunk) = reader.next_chunk(&mut transfer).await? {
                            bytes.extend_from_slice(&chunk);
                        }
                        payload.bytes = bytes.into();
                    } else if may_use_file {
                        read_to_file(reader, transfer, payload).await?;
                    } else {
                        return Err(TransferError::TooLarge);
                    }
                }
                dumps.push(payload.zip(Some(read_integer(reader).await?)));
            }
            Ok(dumps)
        };
        // The server may stop reading until its replies have been received.
        let send = async { Ok(writer.write(&request).await?) };
        tokio::try_join!(send, receive).map(|((), dumps)| dumps)
    }

    /// Reads a key of a Tsubame server with `DUMP-PIECES`.
    async fn dump_pieces(&mut self, key: &[u8]) -> Result<Dumped> {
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
            let Some(transfer) = transfer else { return Ok(None) };
            match read_to_file(reader, transfer, &mut payload).await? {
                0 => break,
                len => offset += len,
            }
        }
        writer.send(&[&b"PTTL"[..], key]).await?;
        Ok(Some((payload, read_integer(reader).await?)))
    }
}

async fn read_integer(reader: &mut Reader) -> Result<i64> {
    match reader.read_reply(0).await? {
        Reply::Integer(number) => Ok(number),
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
