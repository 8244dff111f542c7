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
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::time::timeout;
use tsubame_base::protocol::parse_i64;
use tsubame_cluster::SlotSet;
use tsubame_storage::keyspace::key_slot;
use tsubame_storage::oplog::write_command;

use super::keys::Key;
use crate::common::{Connector, Deployment, RawStream};

/// The payloads that one read holds in memory have at most this size together.
const MEMORY_BYTES_MAX: usize = 8 << 20;
const BUFFER_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: u64 = 4096;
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
    #[error("{0}")]
    Reply(String),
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
    reader: Replies,
    writer: WriteHalf<RawStream>,
}

struct Replies(BufReader<ReadHalf<RawStream>>);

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
            let own = keys.iter().enumerate().filter(|it| primary.slots.contains(key_slot(it.1)));
            let (indexes, own): (Vec<usize>, Vec<&Key>) = own.unzip();
            if own.is_empty() {
                return Ok(Vec::new());
            }
            let mut connection = self.connect(primary).await?;
            let dumps = match connection.dump(&own, &room, keys.len() == 1).await {
                // A value in tiered storage is larger than the memory of the source.
                Err(TransferError::Reply(error)) if error.starts_with("OOM") => {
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
            return Err(TransferError::Reply("a slot has no owner".to_owned()));
        }
        dumps.sort_unstable_by_key(|(index, _)| *index);
        Ok(dumps.into_iter().map(|(_, dump)| dump).collect())
    }

    /// Creates or replaces a key without a TTL.
    pub(super) async fn restore(&self, key: &[u8], payload: &Payload) -> Result<()> {
        let primary = self.primaries.iter().find(|it| it.slots.contains(key_slot(key)));
        let primary = primary.ok_or(TransferError::Reply("its slot has no owner".to_owned()))?;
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
            sent = send(&mut writer, &buffer[..len]).await;
        }
        match (sent, reader.number().await) {
            // The target explains why it has closed the connection.
            (_, Err(error @ TransferError::Reply(_))) | (Ok(()), Err(error)) => Err(error),
            (sent, _) => Ok(sent?),
        }
    }

    async fn connect(&self, primary: &Primary) -> Result<Connection> {
        if let Some(connection) = primary.idle.take() {
            return Ok(connection);
        }
        let (reader, writer) =
            tokio::io::split(self.connector.connect_raw(&primary.address).await?);
        let reader = Replies(BufReader::with_capacity(BUFFER_BYTES, reader));
        let mut connection = Connection { reader, writer };
        if let Some(password) = &self.connector.password {
            connection
                .call(&[b"AUTH", self.connector.user.as_bytes(), password.as_bytes()])
                .await?;
        }
        if self.database != 0 {
            connection.call(&[b"SELECT", self.database.to_string().as_bytes()]).await?;
        }
        Ok(connection)
    }
}

impl Connection {
    /// Sends a command, and returns the [number](Replies::number) that starts its reply.
    async fn call(&mut self, args: &[&[u8]]) -> Result<i64> {
        let mut request = Vec::new();
        write_command(&mut request, args.iter().copied());
        send(&mut self.writer, &request).await?;
        self.reader.number().await
    }

    /// `room` is the memory that remains for payloads.
    async fn dump(
        &mut self,
        keys: &[&Key],
        room: &Cell<usize>,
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
                if let Ok(len) = usize::try_from(reader.number().await?) {
                    let (rest, payload) =
                        (room.get().checked_sub(len), payload.insert(Payload::default()));
                    if let Some(rest) = rest {
                        room.set(rest);
                        let mut bytes = Vec::with_capacity(len);
                        reader.bulk(len, |part| Write::write_all(&mut bytes, part)).await?;
                        payload.bytes = bytes.into();
                    } else if may_use_file {
                        reader.bulk(len, |part| payload.append_to_file(part)).await?;
                    } else {
                        return Err(TransferError::TooLarge);
                    }
                }
                dumps.push(payload.zip(Some(reader.number().await?)));
            }
            Ok(dumps)
        };
        // The server may stop reading until its replies have been received.
        let send = async { Ok(writer.write_all(&request).await.and(writer.flush().await)?) };
        tokio::try_join!(send, receive).map(|((), dumps)| dumps)
    }

    /// Reads a key of a Tsubame server with `DUMP-PIECES`.
    async fn dump_pieces(&mut self, key: &[u8]) -> Result<Dumped> {
        let (mut payload, mut offset) = (Payload::default(), 0);
        loop {
            let len = match self.call(&[b"DUMP-PIECES", key, offset.to_string().as_bytes()]).await {
                // The server reads only a few values in pieces at a time.
                Err(TransferError::Reply(error)) if error.starts_with("TRYAGAIN") => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                len => len?,
            };
            let Ok(len) = usize::try_from(len) else { return Ok(None) };
            self.reader.bulk(len, |part| payload.append_to_file(part)).await?;
            if len == 0 {
                return Ok(Some((payload, self.call(&[b"PTTL", key]).await?)));
            }
            offset += len;
        }
    }
}

impl Replies {
    /// Reads the first line of a reply. Returns an integer, the length of a bulk string, -1 for
    /// null, or 0 for a status.
    async fn number(&mut self) -> Result<i64> {
        let (mut line, mut input) = (Vec::new(), (&mut self.0).take(LINE_BYTES_MAX));
        timeout(IDLE_TIMEOUT, input.read_until(b'\n', &mut line))
            .await
            .map_err(io::Error::from)??;
        let number = match line.strip_suffix(b"\r\n") {
            Some([b'-', text @ ..]) => {
                return Err(TransferError::Reply(String::from_utf8_lossy(text).into_owned()));
            }
            Some([b'+', ..]) => Some(0),
            Some([b':' | b'$', digits @ ..]) => parse_i64(digits),
            _ => None,
        };
        let kind =
            if line.is_empty() { io::ErrorKind::UnexpectedEof } else { io::ErrorKind::InvalidData };
        number.ok_or(io::Error::from(kind).into())
    }

    /// Passes the `len` bytes of a bulk string to `write`, in parts.
    async fn bulk(
        &mut self,
        len: usize,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<()> {
        // The string ends with CRLF.
        let mut remaining = len + 2;
        while remaining > 0 {
            let bytes =
                timeout(IDLE_TIMEOUT, self.0.fill_buf()).await.map_err(io::Error::from)??;
            let count = bytes.len().min(remaining);
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            let part = &bytes[..count.min(remaining.saturating_sub(2))];
            write(part).map_err(TransferError::TemporaryFile)?;
            self.0.consume(count);
            remaining -= count;
        }
        Ok(())
    }
}

async fn send(writer: &mut WriteHalf<RawStream>, bytes: &[u8]) -> io::Result<()> {
    timeout(IDLE_TIMEOUT, async { writer.write_all(bytes).await.and(writer.flush().await) }).await?
}

fn create_temporary_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("tsubame-import-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}
