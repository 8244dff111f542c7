//! Authentication of bus connections with a shared key.
//!
//! After an exchange of nonces, all bytes travel in records. Each record carries an HMAC for every
//! key of its sender. The first record in each direction is empty and completes the handshake.
//!
//! ```text
//! hello   | "TSBAUTH1" | nonce (32) |
//! record  | payload length (u32, big endian) | tag counts (u8) | payload | tags (32 each) |
//! ```
//!
//! The design is in `docs/internals/bus-authentication.md`. This module does not know the messages
//! that the records contain.

use std::io;

use ring::rand::{SecureRandom, SystemRandom};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::keys::{AuthPolicy, TAG_BYTES, TAGS_MAX};
use crate::state::Proof;

/// Maximum payload of a record. This bounds the data that is buffered before verification.
pub(super) const PAYLOAD_BYTES_MAX: usize = 64 << 10;

/// The first bytes of an authenticated connection. An unauthenticated one starts with `RCmb`.
pub(super) const MAGIC: [u8; 8] = *b"TSBAUTH1";

const NONCE_BYTES: usize = 32;
const HEADER_BYTES: usize = 5;

/// An authentication failure, during or after the handshake.
#[derive(Debug, thiserror::Error)]
pub(super) enum AuthError {
    #[error("the peer does not use cluster-bus-secret")]
    NotOffered,
    #[error("the peer has a password or cluster-bus-secret, and this node has neither")]
    NotConfigured,
    #[error("the peer closed the connection; its password or cluster-bus-secret may differ")]
    Rejected,
    #[error("the peer has another password or cluster-bus-secret, or its data was modified")]
    BadTag,
    #[error(
        "protected mode accepts only nodes on this host. Give all nodes a password or \
         cluster-bus-secret, or set protected-mode no"
    )]
    Protected,
    #[error("the peer sent a malformed record")]
    Malformed,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The end of the connection that sends a record. It is part of the tag, so that a record cannot be
/// reflected to its sender.
#[derive(Clone, Copy)]
enum Role {
    Initiator = 0,
    Responder = 1,
}

/// One direction of an authenticated connection.
pub(super) struct Direction {
    sender: Role,
    /// The nonce of the initiator, then that of the responder.
    nonces: [[u8; NONCE_BYTES]; 2],
    /// The number of the next record.
    sequence: u64,
    /// What the last received record has proved.
    pub(super) proof: Proof,
}

/// Both directions of an authenticated connection.
pub(super) struct Session {
    pub(super) outgoing: Direction,
    pub(super) incoming: Direction,
}

/// Runs the handshake on a connection that this node has opened.
pub(super) async fn initiate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    policy: &AuthPolicy,
) -> Result<Session, AuthError> {
    let handshake = async {
        let our_nonce = send_hello(stream).await?;
        if read_array(stream).await? != MAGIC {
            return Err(AuthError::NotOffered);
        }
        let nonces = [our_nonce, read_array(stream).await?];
        let mut outgoing = Direction::new(Role::Initiator, nonces);
        let mut incoming = Direction::new(Role::Responder, nonces);
        stream.write_all(&outgoing.seal(policy, &[])).await?;
        incoming.open(policy, Record::read(stream, 0).await?)?;
        Ok(Session { outgoing, incoming })
    };
    handshake.await.map_err(|error| match error {
        AuthError::Io(_) => AuthError::Rejected,
        other => other,
    })
}

/// Runs the handshake on an accepted connection from which [`MAGIC`] has been read.
pub(super) async fn respond(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    policy: &AuthPolicy,
) -> Result<Session, AuthError> {
    let nonces = [read_array(stream).await?, send_hello(stream).await?];
    let mut outgoing = Direction::new(Role::Responder, nonces);
    let mut incoming = Direction::new(Role::Initiator, nonces);
    // The initiator authenticates first, so that an unauthenticated peer cannot obtain a tag for an
    // offline attack on the secret.
    incoming.open(policy, Record::read(stream, 0).await?)?;
    stream.write_all(&outgoing.seal(policy, &[])).await?;
    Ok(Session { outgoing, incoming })
}

/// A received record that has not been verified.
pub(super) struct Record {
    header: [u8; HEADER_BYTES],
    /// The payload, followed by the tags.
    body: Vec<u8>,
    payload_len: usize,
    /// The number of tags, at the end, whose keys the sender has retired.
    retired_count: usize,
}

impl Record {
    /// Reads a record whose payload is no longer than `payload_max`.
    pub(super) async fn read(
        reader: &mut (impl AsyncRead + Unpin),
        payload_max: usize,
    ) -> Result<Self, AuthError> {
        let header: [u8; HEADER_BYTES] = read_array(reader).await?;
        let [len @ .., counts] = header;
        let payload_len = u32::from_be_bytes(len) as usize;
        let (tags, retired_count) = (usize::from(counts & 0xf), usize::from(counts >> 4));
        if payload_len > payload_max || tags > TAGS_MAX || retired_count > tags {
            return Err(AuthError::Malformed);
        }
        let mut body = vec![0; payload_len + tags * TAG_BYTES];
        reader.read_exact(&mut body).await?;
        Ok(Self { header, body, payload_len, retired_count })
    }
}

impl Direction {
    fn new(sender: Role, nonces: [[u8; NONCE_BYTES]; 2]) -> Self {
        Self { sender, nonces, sequence: 0, proof: Proof::None }
    }

    /// Encodes the next record.
    pub(super) fn seal(&mut self, policy: &AuthPolicy, payload: &[u8]) -> Vec<u8> {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "the caller splits long payloads");
        let (tags, retired_count) = policy.tag_counts();
        let mut record = Vec::with_capacity(HEADER_BYTES + payload.len() + tags * TAG_BYTES);
        record.extend((payload.len() as u32).to_be_bytes());
        record.push((retired_count << 4 | tags) as u8);
        let input = self.next_tag_input(&record, payload);
        record.extend_from_slice(payload);
        policy.sign(&input, &mut record);
        record
    }

    /// Verifies the next record and returns its payload.
    pub(super) fn open(
        &mut self,
        policy: &AuthPolicy,
        mut record: Record,
    ) -> Result<Vec<u8>, AuthError> {
        let (payload, tags) = record.body.split_at(record.payload_len);
        let input = self.next_tag_input(&record.header, payload);
        self.proof = policy.verify(&input, tags, record.retired_count);
        if self.proof == Proof::None {
            return Err(AuthError::BadTag);
        }
        record.body.truncate(record.payload_len);
        Ok(record.body)
    }

    /// The bytes that the tags of the next record cover. The payload enters as its digest, so it is
    /// hashed once however many keys there are.
    fn next_tag_input(&mut self, header: &[u8], payload: &[u8]) -> Vec<u8> {
        let sequence = self.sequence.to_be_bytes();
        self.sequence += 1;
        let digest = ring::digest::digest(&ring::digest::SHA256, payload);
        let (sender, nonces) = ([self.sender as u8], self.nonces.as_flattened());
        [&MAGIC[..], &sender, nonces, &sequence, header, digest.as_ref()].concat()
    }
}

/// Sends a fresh nonce and returns it.
async fn send_hello(writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    let filled = SystemRandom::new().fill(&mut nonce);
    filled.map_err(|_| io::Error::other("the system's random number generator failed"))?;
    writer.write_all(&[&MAGIC[..], &nonce].concat()).await?;
    Ok(nonce)
}

pub(super) async fn read_array<const N: usize>(
    reader: &mut (impl AsyncRead + Unpin),
) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCES: [[u8; NONCE_BYTES]; 2] = [[1; NONCE_BYTES], [2; NONCE_BYTES]];

    fn policy([current, previous]: [&str; 2]) -> AuthPolicy {
        AuthPolicy::new([current.as_bytes(), previous.as_bytes()], true)
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
    }

    /// Returns whether the initiator and the responder complete the handshake.
    fn handshake(initiator: [&str; 2], responder: [&str; 2]) -> (bool, bool) {
        let (mut near, mut far) = tokio::io::duplex(1024);
        let initiator = async move { initiate(&mut near, &policy(initiator)).await.is_ok() };
        let responder = async move {
            assert_eq!(read_array(&mut far).await.expect("a hello"), MAGIC);
            respond(&mut far, &policy(responder)).await.is_ok()
        };
        block_on(async { tokio::join!(initiator, responder) })
    }

    fn open(direction: &mut Direction, mut bytes: &[u8]) -> Result<Vec<u8>, AuthError> {
        let record = block_on(Record::read(&mut bytes, PAYLOAD_BYTES_MAX))?;
        direction.open(&policy(["a", ""]), record)
    }

    #[test]
    fn handshake_needs_one_common_secret() {
        assert_eq!(handshake(["a", ""], ["a", ""]), (true, true));
        assert_eq!(handshake(["b", "a"], ["a", ""]), (true, true));
        assert_eq!(handshake(["a", ""], ["b", "a"]), (true, true));
        assert_eq!(handshake(["a", ""], ["b", ""]), (false, false));
        assert_eq!(handshake(["a", "b"], ["c", "d"]), (false, false));
        assert_eq!(handshake(["", ""], ["a", ""]), (false, false));
    }

    #[test]
    fn proof_needs_one_common_secret_and_the_same_challenge() {
        let proof = policy(["b", "a"]).prove(b"one");
        assert!(policy(["a", ""]).accepts(b"one", &proof));
        assert!(!policy(["a", ""]).accepts(b"two", &proof));
        assert!(!policy(["c", ""]).accepts(b"one", &proof));
        assert!(!policy(["", ""]).accepts(b"one", &policy(["", ""]).prove(b"one")));
    }

    #[test]
    fn initiator_rejects_an_echo_of_its_own_handshake() {
        let (mut near, far) = tokio::io::duplex(1024);
        let (mut reader, mut writer) = tokio::io::split(far);
        let initiator = async move { initiate(&mut near, &policy(["a", ""])).await };
        let (result, _) =
            block_on(async { tokio::join!(initiator, tokio::io::copy(&mut reader, &mut writer)) });
        assert!(matches!(result, Err(AuthError::BadTag)));
    }

    #[test]
    fn replayed_reordered_or_modified_record_is_rejected() {
        let mut sender = Direction::new(Role::Initiator, NONCES);
        let first = sender.seal(&policy(["a", ""]), b"one");
        let second = sender.seal(&policy(["a", ""]), b"two");
        let receiver = || Direction::new(Role::Initiator, NONCES);

        let mut in_order = receiver();
        assert_eq!(open(&mut in_order, &first).expect("valid"), b"one");
        assert_eq!(open(&mut in_order, &second).expect("valid"), b"two");
        assert!(open(&mut in_order, &second).is_err(), "replayed");
        assert!(open(&mut receiver(), &second).is_err(), "reordered");
        assert!(open(&mut Direction::new(Role::Responder, NONCES), &first).is_err(), "reflected");
        for changed in 0..2 {
            let mut nonces = NONCES;
            nonces[changed][0] ^= 1;
            let mut other = Direction::new(Role::Initiator, nonces);
            assert!(open(&mut other, &first).is_err(), "from another connection");
        }
        for at in 0..first.len() {
            let mut modified = first.clone();
            modified[at] ^= 1;
            assert!(open(&mut receiver(), &modified).is_err(), "byte {at} modified");
        }
    }

    #[test]
    fn oversized_record_is_rejected_by_its_header() {
        for header in [[0, 1, 0, 1, 1], [0, 0, 0, 0, 15], [0, 0, 0, 0, 0x21]] {
            let result = open(&mut Direction::new(Role::Initiator, NONCES), &header);
            assert!(matches!(result, Err(AuthError::Malformed)), "{header:?}");
        }
    }
}
