//! One connection to the Sentinel port: reads its requests, and sends replies and events.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tsubame_base::glob;
use tsubame_base::protocol::{Args, ParseStatus, Reply, RequestLimits, RespVersion, parse_request};
use tsubame_transport::stream::Stream;

use super::commands;
use super::events::Event;
use super::service::Sentinel;
use crate::node::group::uses_tls;
use crate::process::limits::sentinel_connections_max;
use crate::server::Server;

/// The limit for one request. No Sentinel command needs more.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The size of one read, which limits the replies that are buffered.
const READ_BYTES: usize = 1024;

/// The time limit for the TLS handshake, for a required password, and for a client to accept output.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// The memory of an idle connection, and what TLS can add with its buffers.
const CONNECTION_BYTES: usize = 4096;
const TLS_BYTES: usize = 32 * 1024;

/// The memory that a subscription needs besides its name.
const SUBSCRIPTION_BYTES: usize = 64;

/// Ordinary clients keep less than this. The others may use only half of the port's memory.
const SMALL_BYTES: usize = 2048;

/// A connection's part of the port's memory, which `maxmemory-clients` limits.
struct Reservation<'a> {
    server: &'a Server,
    fixed_bytes: usize,
    bytes: u64,
}

/// The state of one client.
pub(super) struct Session {
    pub(super) id: i64,
    pub(super) peer: SocketAddr,
    pub(super) resp: RespVersion,
    pub(super) name: Vec<u8>,
    /// The client has sent `sentinel-password` or the password of a user.
    pub(super) is_authenticated: bool,
    /// The user and password with which it has authenticated. They are checked at each use.
    pub(super) login: Option<(Vec<u8>, Vec<u8>)>,
    pub(super) channels: BTreeSet<Vec<u8>>,
    pub(super) patterns: BTreeSet<Vec<u8>>,
    pub(super) is_closing: bool,
}

pub(super) async fn serve(sentinel: &Sentinel, socket: TcpStream, id: i64) -> io::Result<()> {
    let (server, peer) = (&sentinel.server, socket.peer_addr()?);
    let fixed_bytes = CONNECTION_BYTES + if uses_tls(&server.config) { TLS_BYTES } else { 0 };
    let mut memory = Reservation { server, fixed_bytes, bytes: 0 };
    if sentinel.connections.load(Relaxed) as u64 > sentinel_connections_max(&server.config)
        || server.client_memory_max() > 0 && memory.room() < fixed_bytes as u64
    {
        socket.writable().await?;
        return socket.try_write(b"-ERR max number of clients reached\r\n").map(drop);
    }
    memory.resize(0, 0)?;
    socket.set_nodelay(true)?;
    // Subscribers send nothing, so only this detects those whose host has gone.
    let keepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(300));
    socket2::SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
    let tls = server.network.tls.context_if(uses_tls(&server.config))?;
    let mut stream = timeout(IO_TIMEOUT, Stream::accept_client(socket, tls)).await??;
    let (mut session, login_deadline) = (Session::new(id, peer), Instant::now() + IO_TIMEOUT);
    let (mut input, mut output, mut events) = (Vec::new(), Vec::new(), sentinel.events.subscribe());
    if let Some(reply) = server.protected_mode_reply(|| Some(peer)) {
        return send(&mut stream, reply).await;
    }
    while !session.is_closing {
        let mut chunk = [0; READ_BYTES];
        tokio::select! {
            len = stream.read(&mut chunk) => {
                let len = len?;
                session.is_closing = len == 0;
                input.extend_from_slice(&chunk[..len]);
                session.run_requests(sentinel, &mut input, &mut output).await;
            }
            () = sleep_until(login_deadline), if session.needs_password(sentinel) => {
                session.is_closing = true;
            }
            event = events.recv() => match event.map_err(io::Error::other)? {
                Some(event) => session.deliver(&event, &mut output),
                None => session.is_closing = true,
            },
        }
        input.shrink_to(2 * input.len());
        let kept_bytes = input.capacity() + session.heap_bytes();
        memory.resize(output.capacity(), kept_bytes)?;
        send(&mut stream, &std::mem::take(&mut output)).await?;
        memory.resize(0, kept_bytes)?;
    }
    Ok(())
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    let write = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    timeout(IO_TIMEOUT, write).await?
}

impl Reservation<'_> {
    fn room(&self) -> u64 {
        self.server.clients.sentinel.available(self.server.client_memory_max())
    }

    /// Fails if the connection must be closed instead, which never happens to an ordinary client.
    fn resize(&mut self, output_bytes: usize, kept_bytes: usize) -> io::Result<()> {
        let (memory, bytes) =
            (&self.server.clients.sentinel, (self.fixed_bytes + output_bytes + kept_bytes) as u64);
        let is_large = kept_bytes > SMALL_BYTES || output_bytes > REQUEST_BYTES_MAX;
        if is_large && bytes > self.bytes + self.room().saturating_sub(memory.buffer_bytes()) {
            return Err(io::Error::other("the memory limit of the Sentinel port is reached"));
        }
        memory.resize_buffer(std::mem::replace(&mut self.bytes, bytes), bytes);
        Ok(())
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.server.clients.sentinel.resize_buffer(self.bytes, 0);
    }
}

impl Session {
    pub(super) fn needs_password(&self, sentinel: &Sentinel) -> bool {
        !self.is_authenticated && !sentinel.server.config.sentinel_password.is_empty()
    }

    pub(super) fn new(id: i64, peer: SocketAddr) -> Self {
        Self {
            id,
            peer,
            resp: RespVersion::Resp2,
            name: Vec::new(),
            is_authenticated: false,
            login: None,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            is_closing: false,
        }
    }

    pub(super) fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Includes a quarter for the rounding of the allocator.
    fn heap_bytes(&self) -> usize {
        let subscriptions =
            self.channels.iter().chain(&self.patterns).map(|it| it.len() + SUBSCRIPTION_BYTES);
        let login = self.login.iter().map(|(user, password)| user.len() + password.len());
        (self.name.len() + subscriptions.chain(login).sum::<usize>()) / 4 * 5
    }

    /// Runs the complete requests in `input`, and removes them.
    async fn run_requests(&mut self, sentinel: &Sentinel, input: &mut Vec<u8>, out: &mut Vec<u8>) {
        let mut pos = 0;
        while pos < input.len() && !self.is_closing {
            let (mut spans, authenticated) = (Vec::new(), !self.needs_password(sentinel));
            let limits = RequestLimits { bulk_bytes_max: REQUEST_BYTES_MAX as i64, authenticated };
            let error = match parse_request(input, &mut pos, &mut spans, limits, &mut None) {
                Ok(ParseStatus::Request) => {
                    if !spans.is_empty() {
                        commands::run(sentinel, self, &Args::new(input, &spans), out).await;
                    }
                    continue;
                }
                Ok(ParseStatus::Incomplete) if input.len() - pos <= REQUEST_BYTES_MAX => break,
                Ok(ParseStatus::Incomplete) => "Protocol error: request too large".to_owned(),
                Err(error) => error.to_string(),
            };
            Reply::new(out, self.resp).error(&format!("ERR {error}"));
            self.is_closing = true;
        }
        input.drain(..pos);
    }

    fn deliver(&self, (channel, message): &Event, out: &mut Vec<u8>) {
        let (channel, message) = (channel.as_bytes(), message.as_bytes());
        let mut push = |items: &[&[u8]]| {
            let mut reply = Reply::new(out, self.resp);
            reply.push(items.len());
            items.iter().for_each(|item| reply.bulk(item));
        };
        if self.channels.contains(channel) {
            push(&[b"message", channel, message]);
        }
        for pattern in self.patterns.iter().filter(|pattern| glob::matches(pattern, channel)) {
            push(&[b"pmessage", pattern, channel, message]);
        }
    }
}
