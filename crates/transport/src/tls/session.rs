//! A TLS session that is independent of its socket.
//!
//! Records are decrypted in place in a thread-local receive buffer, and output is encrypted into a
//! second thread-local buffer. An idle connection therefore holds no buffer, and a pipeline needs
//! one read and one write, as without TLS. rustls performs the cryptography.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use rustls::{ClientConfig, Error, ServerConfig};
use tsubame_base::sys::{CapacityCheck, TemporaryMemory, kind, scratch};

/// The maximum size of a record: 16 KiB of payload, the encryption overhead, and the header.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 + 256 + 5;

/// The memory of an idle session, measured on an empty server with 40 connections.
pub const SESSION_BYTES: usize = 4700;

/// The maximum size of one read.
pub const RECEIVED_BYTES_MAX: usize = 128 * 1024;

/// The maximum plaintext that is encrypted per send: four records.
const SEND_CHUNK_BYTES: usize = 64 * 1024;

/// The limit for a buffered partial message. rustls accepts handshake messages of up to 64 KiB,
/// which may span several records, so anything larger is malicious.
const PARTIAL_BYTES_MAX: usize = 80 * 1024;

/// The valid first bytes of a TLS record.
const RECORD_TYPES: RangeInclusive<u8> = 20..=24;

/// A non-blocking socket.
pub trait Transport {
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize>;
    fn send(&self, bytes: &[u8]) -> io::Result<usize>;
}

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// The client or server end of a TLS connection.
pub struct Session {
    side: Side,
    /// Received bytes that do not form a complete record or message yet.
    partial: Vec<u8>,
    /// Ciphertext that the socket has not accepted, starting at `sent`.
    unsent: Vec<u8>,
    sent: usize,
    /// The number of plaintext bytes of the pending write that have already been encrypted.
    encrypted_len: usize,
    /// The socket may have more input.
    has_more: bool,
    /// The peer has closed its side.
    is_eof: bool,
    /// A TLS error occurred. rustls would panic if it were given the same records again.
    is_poisoned: bool,
}

impl fmt::Debug for Session {
    /// Omits all key material.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_handshake_pending = self.is_handshake_pending();
        f.debug_struct("Session")
            .field("is_handshake_pending", &is_handshake_pending)
            .finish_non_exhaustive()
    }
}

/// The scratch buffers that all sessions of a thread share.
#[derive(Default)]
struct ThreadBuffers {
    received: Vec<u8>,
    outgoing: Outgoing,
    spare_capacity: TemporaryMemory<kind::Buffers>,
}

thread_local! {
    static BUFFERS: RefCell<ThreadBuffers> = RefCell::default();
}

/// Accounts for, and possibly shrinks, the buffers of the calling thread.
pub fn check_thread_buffers(check: &mut CapacityCheck) {
    BUFFERS.with_borrow_mut(|ThreadBuffers { received, outgoing, spare_capacity }| {
        check.exclude(spare_capacity, |check| {
            check.visit_scratch(received, 1);
            check.visit_scratch(&mut outgoing.bytes, 1);
        });
    });
}

/// Ciphertext that is about to be sent.
#[derive(Default)]
struct Outgoing {
    bytes: Vec<u8>,
    len: usize,
}

impl Outgoing {
    /// Appends the output of `write`, growing the buffer if its error reports a required size.
    fn add<E>(
        &mut self,
        mut write: impl FnMut(&mut [u8]) -> Result<usize, E>,
        required_size: impl Fn(&E) -> Option<usize>,
    ) -> Result<(), E> {
        loop {
            match write(&mut self.bytes[self.len..]) {
                Ok(len) => {
                    self.len += len;
                    return Ok(());
                }
                Err(error) => match required_size(&error) {
                    Some(required) => scratch::reserve(&mut self.bytes, self.len + required),
                    None => return Err(error),
                },
            }
        }
    }
}

/// What to do once the session is writable.
#[derive(Clone, Copy)]
enum Action<'a> {
    None,
    Send(&'a [u8]),
    /// Send `close_notify`.
    Close,
}

/// The state of a session after one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StepResult {
    /// There may be more work to do.
    Continue,
    /// The session needs input from the peer.
    NeedsInput,
    /// The session is writable and has performed the action.
    Writable,
    /// The peer has sent `close_notify`.
    PeerClosed,
}

impl Session {
    /// Creates a server session.
    pub fn server(config: Arc<ServerConfig>) -> Result<Self, Error> {
        Ok(Self::new(Side::Server(UnbufferedServerConnection::new(config)?)))
    }

    /// Creates a client session and queues its ClientHello.
    pub fn client(config: Arc<ClientConfig>, name: ServerName<'static>) -> Result<Self, Error> {
        let mut this = Self::new(Side::Client(UnbufferedClientConnection::new(config, name)?));
        BUFFERS.with_borrow_mut(|buffers| {
            buffers.outgoing.len = 0;
            this.process_records(&mut [], &mut buffers.outgoing, &mut |_| {})?;
            this.unsent = buffers.outgoing.bytes[..buffers.outgoing.len].to_vec();
            Ok(this)
        })
    }

    fn new(side: Side) -> Self {
        Self {
            side,
            partial: Vec::new(),
            unsent: Vec::new(),
            sent: 0,
            encrypted_len: 0,
            has_more: false,
            is_eof: false,
            is_poisoned: false,
        }
    }

    /// Returns `true` until the handshake is complete and its last message has been sent.
    pub fn is_handshake_pending(&self) -> bool {
        self.is_handshaking() || self.encrypted_len == 0 && self.has_unsent()
    }

    /// Returns `true` for the server end.
    pub fn is_incoming(&self) -> bool {
        matches!(self.side, Side::Server(_))
    }

    /// Returns `true` if ciphertext is waiting for the socket to become writable.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns `true` if another receive may return data immediately.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the peer's certificate chain, end entity first.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        let certificates = match &self.side {
            Side::Client(conn) => conn.peer_certificates(),
            Side::Server(conn) => conn.peer_certificates(),
        };
        certificates.unwrap_or_default()
    }

    /// Reads and decrypts input, and passes at most `max` bytes of plaintext to `on_data`. `max`
    /// must exceed [`RECORD_BYTES_MAX`]. Also drives the handshake.
    ///
    /// Returns the number of plaintext bytes, 0 at EOF, or `WouldBlock` if no plaintext is
    /// available yet.
    pub fn receive(
        &mut self,
        socket: &impl Transport,
        max: usize,
        mut on_data: impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        debug_assert!(max > RECORD_BYTES_MAX, "max must exceed the record size");
        self.check_not_poisoned()?;
        if self.encrypted_len == 0 && self.has_unsent() {
            match self.flush_unsent(socket) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        BUFFERS.with_borrow_mut(|ThreadBuffers { received, outgoing, .. }| {
            while !self.is_eof {
                let partial_len = self.partial.len();
                scratch::reserve(received, partial_len);
                received[..partial_len].copy_from_slice(&self.partial);
                // Plaintext is shorter than its ciphertext, so this keeps it within `max`.
                let read_max = max.min(RECEIVED_BYTES_MAX) - partial_len.min(RECORD_BYTES_MAX);
                let receive = |space: &mut [u8]| socket.receive(space);
                let len = match scratch::read(received, partial_len, read_max, receive) {
                    Ok(len) => len,
                    Err(error) => {
                        self.has_more = false;
                        return Err(error);
                    }
                };
                self.has_more = len == read_max;
                // EOF without `close_notify` is a normal close. Requests carry their length, so
                // truncation is harmless.
                self.is_eof = len == 0;
                outgoing.len = 0;
                let mut plaintext_len = 0;
                let processed = self.process_records(
                    &mut received[..partial_len + len],
                    outgoing,
                    &mut |part| {
                        plaintext_len += part.len();
                        on_data(part);
                    },
                );
                if processed.is_err() && !RECORD_TYPES.contains(&received[0]) {
                    // Do not send an alert to a peer that does not speak TLS.
                    outgoing.len = 0;
                }
                let sent = self.send_outgoing(socket, outgoing, 0);
                let read =
                    processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                sent?;
                self.partial = received[read..partial_len + len].to_vec();
                if self.partial.len() > PARTIAL_BYTES_MAX {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                if plaintext_len > 0 {
                    self.has_more |= self.is_eof;
                    return Ok(plaintext_len);
                }
                if !self.has_more && !self.is_eof {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
            }
            Ok(0)
        })
    }

    /// Encrypts and sends a prefix of `bytes`. Returns the length of that prefix once the socket
    /// has accepted all of its ciphertext. After `WouldBlock`, the caller must retry with the same
    /// leading bytes.
    pub fn send(&mut self, socket: &impl Transport, bytes: &[u8]) -> io::Result<usize> {
        self.check_not_poisoned()?;
        if self.has_unsent() {
            self.flush_unsent(socket)?;
        }
        if self.encrypted_len > 0 {
            return Ok(std::mem::take(&mut self.encrypted_len).min(bytes.len()));
        }
        let part = &bytes[..bytes.len().min(SEND_CHUNK_BYTES)];
        if part.is_empty() {
            return Ok(0);
        }
        self.perform(socket, Action::Send(part), part.len())?;
        if self.has_unsent() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(part.len())
    }

    /// Sends `close_notify` if the session is in a state to do so.
    pub fn close(&mut self, socket: &impl Transport) {
        if !self.is_poisoned && !self.is_handshake_pending() && !self.has_unsent() {
            // The connection is closed whether or not this succeeds.
            let _ = self.perform(socket, Action::Close, 0);
        }
    }

    /// Forgets the pending write, so that a new owner of the session can start with different
    /// bytes.
    pub fn reset_pending_write(&mut self) {
        self.encrypted_len = 0;
    }

    fn check_not_poisoned(&self) -> io::Result<()> {
        if self.is_poisoned { Err(io::ErrorKind::NotConnected.into()) } else { Ok(()) }
    }

    fn perform(
        &mut self,
        socket: &impl Transport,
        action: Action<'_>,
        encrypted_len: usize,
    ) -> io::Result<()> {
        BUFFERS.with_borrow_mut(|ThreadBuffers { outgoing, .. }| {
            outgoing.len = 0;
            let mut partial = std::mem::take(&mut self.partial);
            let result = loop {
                // The buffered input must be passed along, because rustls keeps offsets into it.
                let (read, step) = self.step(&mut partial, outgoing, &mut |_| {}, action);
                partial.drain(..read);
                match step {
                    Ok(StepResult::Continue | StepResult::PeerClosed) => {}
                    Ok(StepResult::Writable) => break Ok(()),
                    Ok(StepResult::NeedsInput) => break Err(io::ErrorKind::NotConnected.into()),
                    Err(error) => {
                        self.is_poisoned = true;
                        break Err(io::Error::new(io::ErrorKind::InvalidData, error));
                    }
                }
            };
            self.partial = partial;
            result.and_then(|()| self.send_outgoing(socket, outgoing, encrypted_len))
        })
    }

    /// Decrypts all complete records. Returns the number of input bytes consumed.
    fn process_records(
        &mut self,
        records: &mut [u8],
        outgoing: &mut Outgoing,
        on_data: &mut dyn FnMut(&[u8]),
    ) -> Result<usize, Error> {
        let mut read = 0;
        loop {
            let (len, step) = self.step(&mut records[read..], outgoing, on_data, Action::None);
            read += len;
            match step {
                Ok(StepResult::Continue)
                    if read == records.len() && !self.is_handshaking() && !self.wants_write() =>
                {
                    return Ok(read);
                }
                Ok(StepResult::Continue) => {}
                Ok(StepResult::PeerClosed) => self.is_eof = true,
                Ok(StepResult::Writable | StepResult::NeedsInput) => return Ok(read),
                Err(error) => {
                    self.is_poisoned = true;
                    // Encode the alert for the peer. rustls emits pending output before it
                    // processes any record.
                    while self.wants_write() {
                        let _ = self.step(&mut records[read..], outgoing, on_data, Action::None);
                    }
                    return Err(error);
                }
            }
        }
    }

    fn wants_write(&self) -> bool {
        match &self.side {
            Side::Client(conn) => conn.wants_write(),
            Side::Server(conn) => conn.wants_write(),
        }
    }

    fn is_handshaking(&self) -> bool {
        match &self.side {
            Side::Client(conn) => conn.is_handshaking(),
            Side::Server(conn) => conn.is_handshaking(),
        }
    }

    fn step(
        &mut self,
        records: &mut [u8],
        outgoing: &mut Outgoing,
        on_data: &mut dyn FnMut(&[u8]),
        action: Action<'_>,
    ) -> (usize, Result<StepResult, Error>) {
        match &mut self.side {
            Side::Client(conn) => {
                handle_state(conn.process_tls_records(records), outgoing, on_data, action)
            }
            Side::Server(conn) => {
                handle_state(conn.process_tls_records(records), outgoing, on_data, action)
            }
        }
    }

    /// Sends the ciphertext, and buffers whatever the socket does not accept.
    fn send_outgoing(
        &mut self,
        socket: &impl Transport,
        outgoing: &Outgoing,
        encrypted_len: usize,
    ) -> io::Result<()> {
        let bytes = &outgoing.bytes[..outgoing.len];
        if self.has_unsent() {
            self.unsent.extend_from_slice(bytes);
            return Ok(());
        }
        let sent = send_some(socket, bytes)?;
        if sent < bytes.len() {
            (self.unsent, self.sent, self.encrypted_len) =
                (bytes[sent..].to_vec(), 0, encrypted_len);
        }
        Ok(())
    }

    fn flush_unsent(&mut self, socket: &impl Transport) -> io::Result<()> {
        self.sent += send_some(socket, &self.unsent[self.sent..])?;
        if self.sent < self.unsent.len() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        (self.unsent, self.sent) = (Vec::new(), 0);
        Ok(())
    }
}

/// Writes until the socket would block. Returns the number of bytes written.
fn send_some(socket: &impl Transport, bytes: &[u8]) -> io::Result<usize> {
    let mut sent = 0;
    while sent < bytes.len() {
        match socket.send(&bytes[sent..]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(len) => sent += len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sent)
}

/// Handles one state of the rustls connection. Returns the number of input bytes to discard, and
/// the outcome.
fn handle_state<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    outgoing: &mut Outgoing,
    on_data: &mut dyn FnMut(&[u8]),
    action: Action<'_>,
) -> (usize, Result<StepResult, Error>) {
    let UnbufferedStatus { mut discard, state } = status;
    let step = match state {
        Err(error) => Err(error),
        Ok(ConnectionState::ReadTraffic(mut traffic)) => loop {
            match traffic.next_record() {
                None => break Ok(StepResult::Continue),
                Some(Err(error)) => break Err(error),
                Some(Ok(record)) => {
                    discard += record.discard;
                    on_data(record.payload);
                }
            }
        },
        Ok(ConnectionState::EncodeTlsData(mut data)) => {
            let required_size = |error: &EncodeError| match error {
                EncodeError::InsufficientSize(size) => Some(size.required_size),
                EncodeError::AlreadyEncoded => None,
            };
            let encoded = outgoing.add(|buffer| data.encode(buffer), required_size);
            encoded
                .map(|()| StepResult::Continue)
                .map_err(|error| Error::General(error.to_string()))
        }
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(StepResult::Continue)
        }
        Ok(ConnectionState::WriteTraffic(mut traffic)) => {
            let required_size = |error: &EncryptError| match error {
                EncryptError::InsufficientSize(size) => Some(size.required_size),
                EncryptError::EncryptExhausted => None,
            };
            let written = match action {
                Action::None => Ok(()),
                Action::Send(bytes) => {
                    outgoing.add(|buffer| traffic.encrypt(bytes, buffer), required_size)
                }
                Action::Close => {
                    outgoing.add(|buffer| traffic.queue_close_notify(buffer), required_size)
                }
            };
            written
                .map(|()| StepResult::Writable)
                .map_err(|error| Error::General(error.to_string()))
        }
        Ok(ConnectionState::PeerClosed) => Ok(StepResult::PeerClosed),
        // Early data (0-RTT) is not enabled.
        Ok(ConnectionState::ReadEarlyData(_)) => Err(Error::HandshakeNotComplete),
        Ok(ConnectionState::Closed | ConnectionState::BlockedHandshake) => {
            Ok(StepResult::NeedsInput)
        }
        Ok(_) => Err(Error::General("unknown connection state".to_owned())),
    };
    (discard, step)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::VecDeque;

    use proptest::prelude::*;
    use rustls::RootCertStore;
    use rustls::crypto::ring;

    use super::*;

    /// A one-way in-memory pipe with limited capacity.
    #[derive(Default)]
    struct Pipe {
        bytes: RefCell<VecDeque<u8>>,
        is_closed: Cell<bool>,
    }

    const PIPE_BYTES: usize = 50_000;

    struct PipeEnd<'a> {
        from: &'a Pipe,
        to: &'a Pipe,
        step: usize,
    }

    impl Transport for PipeEnd<'_> {
        fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
            let mut bytes = self.from.bytes.borrow_mut();
            let len = bytes.len().min(buffer.len()).min(self.step);
            if len == 0 && !self.from.is_closed.get() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            bytes.drain(..len).zip(buffer).for_each(|(byte, place)| *place = byte);
            Ok(len)
        }

        fn send(&self, bytes: &[u8]) -> io::Result<usize> {
            let mut pipe = self.to.bytes.borrow_mut();
            let len = bytes.len().min(PIPE_BYTES - pipe.len()).min(self.step);
            if len == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            pipe.extend(&bytes[..len]);
            Ok(len)
        }
    }

    fn sessions() -> (Session, Session) {
        let generated =
            rcgen::generate_simple_self_signed(["a.example".to_owned()]).expect("a key");
        let key = generated.signing_key.serialize_der().try_into().expect("a key");
        let provider = Arc::new(ring::default_provider());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("default protocol versions")
            .with_no_client_auth()
            .with_single_cert(vec![generated.cert.der().clone()], key)
            .expect("the key matches the certificate");
        let mut roots = RootCertStore::empty();
        roots.add(generated.cert.der().clone()).expect("a valid certificate");
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("default protocol versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("a.example").expect("a name");
        let client = Session::client(Arc::new(client), name).expect("a session");
        (client, Session::server(Arc::new(server)).expect("a session"))
    }

    fn receive(
        session: &mut Session,
        socket: &PipeEnd<'_>,
        got: &mut Vec<u8>,
    ) -> io::Result<usize> {
        match session.receive(socket, 32 * 1024, |part| got.extend_from_slice(part)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            done => done,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// All data arrives, followed by EOF, however short the reads and writes are.
        #[test]
        fn data_round_trips_with_short_reads_and_writes(
            lens in proptest::collection::vec(1usize..200_000, 1..6),
            steps in (1000usize..70_000, 1000usize..70_000),
        ) {
            let (there, back) = (Pipe::default(), Pipe::default());
            let near = PipeEnd { from: &back, to: &there, step: steps.0 };
            let far = PipeEnd { from: &there, to: &back, step: steps.1 };
            let (mut client, mut server) = sessions();
            let (mut got, mut nothing) = (Vec::new(), Vec::new());
            while client.is_handshake_pending() || server.is_handshake_pending() {
                receive(&mut client, &near, &mut nothing).expect("receive succeeds");
                receive(&mut server, &far, &mut got).expect("receive succeeds");
            }
            let mut sent = Vec::new();
            for len in lens {
                let bytes: Vec<u8> = (0..len).map(|n| (n * 7 + sent.len()) as u8).collect();
                let mut rest = &bytes[..];
                while !rest.is_empty() {
                    match client.send(&near, rest) {
                        Ok(len) => rest = &rest[len..],
                        Err(error) => prop_assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                    }
                    receive(&mut server, &far, &mut got).expect("receive succeeds");
                }
                sent.extend(bytes);
            }
            client.close(&near);
            there.is_closed.set(true);
            while !(server.is_eof && there.bytes.borrow().is_empty()) {
                receive(&mut server, &far, &mut got).expect("receive succeeds");
            }
            prop_assert!(got == sent);
            prop_assert!(nothing.is_empty());
        }

        /// Injected bytes close the connection, without a panic or corrupt plaintext.
        #[test]
        fn corrupt_records_close_the_connection(
            at in 0usize..400,
            bytes in proptest::collection::vec(any::<u8>(), 1..40),
        ) {
            let (there, back) = (Pipe::default(), Pipe::default());
            let near = PipeEnd { from: &back, to: &there, step: 60_000 };
            let far = PipeEnd { from: &there, to: &back, step: 60_000 };
            let (mut client, mut server) = sessions();
            let mut got = Vec::new();
            while client.is_handshake_pending() || server.is_handshake_pending() {
                receive(&mut client, &near, &mut got).expect("receive succeeds");
                receive(&mut server, &far, &mut got).expect("receive succeeds");
            }
            client.send(&near, &[b'x'; 300]).expect("the pipe has capacity");
            {
                let mut there = there.bytes.borrow_mut();
                let at = at.min(there.len());
                let tail = there.split_off(at);
                there.extend(bytes);
                there.extend(tail);
            }
            there.is_closed.set(true);
            let ended = (0..10).find_map(|_| match receive(&mut server, &far, &mut got) {
                Err(_) => Some(()),
                Ok(0) if server.is_eof => Some(()),
                Ok(_) => None,
            });
            prop_assert!(ended.is_some());
            prop_assert!(got.is_empty() || got == [b'x'; 300]);
        }
    }
}
