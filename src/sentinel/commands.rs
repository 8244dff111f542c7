//! The commands of the Sentinel port. Replies follow those of Redis Sentinel 8.8.

use std::sync::atomic::Ordering::Relaxed;

use tsubame_acl::{Credential, DEFAULT_USER, DenialKind};
use tsubame_base::protocol::{Args, Reply, RespVersion, escape_arg};
use tsubame_consensus::{ConsensusError, Operation};

use super::connection::Session;
use super::service::Sentinel;
use super::topology::{Topology, write_entries, write_entry};
use crate::server::protection::detect_http;

/// The limits for the channels and patterns of one client.
const SUBSCRIPTIONS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;

const NO_SUCH_GROUP: &str = "ERR No such master with that name";

const HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CKQUORUM <name>",
    "    Check that enough voters are reachable for a failover.",
    "FAILOVER <name>",
    "    Start a planned failover. Needs a user that may run CLUSTER FAILOVER.",
    "GET-MASTER-ADDR-BY-NAME <name>",
    "    Return the address of the primary.",
    "MASTER <name> | MASTERS",
    "    Show the state of the primary.",
    "MYID",
    "    Return the ID of this node.",
    "REPLICAS <name>",
    "    Show the state of the replicas.",
    "SENTINELS <name>",
    "    Show the Sentinel ports of the other nodes.",
];

/// The text of an error reply.
type Outcome = Result<(), String>;

pub(super) async fn run(
    sentinel: &Sentinel,
    session: &mut Session,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, session.resp);
    if let Err(error) = (Call { sentinel, session, args, reply: reply.reborrow() }).run().await {
        reply.error(&error);
    }
}

struct Call<'a> {
    sentinel: &'a Sentinel,
    session: &'a mut Session,
    args: &'a Args<'a>,
    reply: Reply<'a>,
}

impl Call<'_> {
    async fn run(&mut self) -> Outcome {
        let (name, args) = (self.args.at(0).to_ascii_lowercase(), self.args);
        let is_subscribed = self.session.subscriptions() > 0 && !self.reply.is_resp3();
        match (&name[..], args.len()) {
            _ if detect_http(args, self.session.peer) => self.session.is_closing = true,
            (b"quit", _) => {
                self.session.is_closing = true;
                self.reply.ok();
            }
            (b"reset", 1) => {
                *self.session = Session::new(self.session.id, self.session.peer);
                self.reply.simple("RESET");
            }
            (b"auth", 2..=3) => {
                self.authenticate((args.len() == 3).then(|| args.at(1)), args.at(args.len() - 1))?;
                self.reply.ok();
            }
            (b"hello" | b"ping" | b"subscribe" | b"psubscribe", _) if self.is_isolated() => {
                return Err(self.turn_away());
            }
            (b"hello", _) => self.hello()?,
            _ if self.session.needs_password(self.sentinel) => {
                return Err("NOAUTH Authentication required.".to_owned());
            }
            (b"ping", 1..=2) if is_subscribed => {
                self.reply.array(2);
                self.reply.bulk_str("pong");
                self.reply.bulk(args.get(1).unwrap_or_default());
            }
            (b"ping", 1) => self.reply.simple("PONG"),
            (b"ping", 2) => self.reply.bulk(args.at(1)),
            (b"subscribe" | b"psubscribe", 2..) | (b"unsubscribe" | b"punsubscribe", _) => {
                self.change_subscriptions(&name)?;
            }
            (b"client", 2..) => self.client()?,
            (b"command", _) => self.reply.array(0),
            (b"info", _) => self.info(),
            (b"role", 1) => {
                self.reply.array(2);
                self.reply.bulk_str("sentinel");
                self.reply.array(1);
                self.reply.bulk_str(&self.sentinel.name);
            }
            (b"sentinel", 2..) => self.sentinel().await?,
            (
                b"auth" | b"ping" | b"subscribe" | b"psubscribe" | b"client" | b"role"
                | b"sentinel",
                _,
            ) => {
                let name = escape_arg(&name);
                return Err(format!("ERR wrong number of arguments for '{name}' command"));
            }
            _ => {
                return Err(format!(
                    "ERR unknown command '{}'. This is the Sentinel port, which serves no data",
                    escape_arg(&name[..name.len().min(NAME_BYTES_MAX)])
                ));
            }
        }
        Ok(())
    }

    fn is_isolated(&self) -> bool {
        Topology::read(self.sentinel).is_none_or(|topology| topology.is_isolated())
    }

    /// Closes the connection. Some clients ask another node only if this one appears to be down, and
    /// redis-py only after this error code.
    fn turn_away(&mut self) -> String {
        self.session.is_closing = true;
        "LOADING This node has no contact with its group. Ask another one.".to_owned()
    }

    /// Accepts `sentinel-password`, and the password of any user of the group.
    fn authenticate(&mut self, user: Option<&[u8]>, password: &[u8]) -> Outcome {
        let server = &self.sentinel.server;
        let (user, own) =
            (user.unwrap_or(DEFAULT_USER.as_bytes()), server.config.sentinel_password.get());
        let account = server.users.authenticate(user, password);
        // If the user accepts any password, sending one proves nothing.
        let is_user = account.as_ref().is_some_and(|it| own.is_empty() || !it.user().is_nopass());
        // Comparing digests does not reveal how much of the password is correct.
        let is_own =
            !own.is_empty() && Credential::password(password) == Credential::password(&own);
        if !is_user && !is_own {
            let client = format!("addr={} name=sentinel-port", self.session.peer);
            let user = &user[..user.len().min(NAME_BYTES_MAX)];
            server.log_failed_login(DenialKind::Auth, self.args.at(0), user, client);
            return Err("WRONGPASS invalid username-password pair or user is disabled.".to_owned());
        }
        self.session.is_authenticated = true;
        self.session.login = account.map(|_| (user.to_vec(), password.to_vec()));
        Ok(())
    }

    fn hello(&mut self) -> Outcome {
        let args = self.args;
        let resp = match args.get(1) {
            None => self.session.resp,
            Some(b"2") => RespVersion::Resp2,
            Some(b"3") => RespVersion::Resp3,
            Some(_) => return Err("NOPROTO unsupported protocol version".to_owned()),
        };
        let mut at = 2;
        while at < args.len() {
            if args.is(at, "auth") && at + 2 < args.len() {
                self.authenticate(Some(args.at(at + 1)), args.at(at + 2))?;
                at += 3;
            } else if args.is(at, "setname") && at + 1 < args.len() {
                self.session.name = args.at(at + 1).to_vec();
                at += 2;
            } else {
                return Err("ERR Syntax error in HELLO option".to_owned());
            }
        }
        if self.session.needs_password(self.sentinel) {
            return Err("NOAUTH HELLO must be called with the client already authenticated".into());
        }
        self.session.resp = resp;
        let reply = &mut self.reply;
        reply.set_version(resp);
        reply.map(6);
        let config = &self.sentinel.server.config;
        let redis_version = config.reported_redis_version();
        let (name, version) = config
            .identity()
            .select(("redis", &*redis_version), ("valkey", tsubame_config::VALKEY_VERSION));
        ["server", name, "version", version, "proto"].iter().for_each(|it| reply.bulk_str(it));
        reply.int(if resp == RespVersion::Resp3 { 3 } else { 2 });
        reply.bulk_str("id");
        reply.int(self.session.id);
        ["mode", "sentinel", "modules"].iter().for_each(|it| reply.bulk_str(it));
        reply.array(0);
        Ok(())
    }

    fn client(&mut self) -> Outcome {
        match (&self.args.at(1).to_ascii_lowercase()[..], self.args.len()) {
            (b"id", 2) => self.reply.int(self.session.id),
            (b"getname", 2) if self.session.name.is_empty() => self.reply.null(),
            (b"getname", 2) => self.reply.bulk(&self.session.name),
            (b"setname", 3) => {
                self.session.name = self.args.at(2).to_vec();
                self.reply.ok();
            }
            // Clients send these on every connection. They have no effect without keys.
            (b"setinfo" | b"tracking" | b"capa" | b"no-evict" | b"no-touch", 3..) => {
                self.reply.ok()
            }
            _ => return Err("ERR unknown subcommand of CLIENT on the Sentinel port".to_owned()),
        }
        Ok(())
    }

    fn change_subscriptions(&mut self, command: &[u8]) -> Outcome {
        let (is_adding, session) = (!command.ends_with(b"unsubscribe"), &mut *self.session);
        let mut names: Vec<Vec<u8>> = self.args.from(1).iter().map(<[u8]>::to_vec).collect();
        if is_adding
            && (session.subscriptions() + names.len() > SUBSCRIPTIONS_MAX
                || names.iter().any(|name| name.len() > NAME_BYTES_MAX))
        {
            return Err(format!(
                "ERR The Sentinel port allows {SUBSCRIPTIONS_MAX} subscriptions of at most \
                 {NAME_BYTES_MAX} bytes"
            ));
        }
        let (set, others) = match command.starts_with(b"p") {
            true => (&mut session.patterns, session.channels.len()),
            false => (&mut session.channels, session.patterns.len()),
        };
        if names.is_empty() {
            names.extend(set.iter().cloned());
        }
        let mut confirm = |name: Option<&[u8]>, count| {
            self.reply.push(3);
            self.reply.bulk(command);
            match name {
                Some(name) => self.reply.bulk(name),
                None => self.reply.null(),
            }
            self.reply.len_int(count);
        };
        for name in &names {
            _ = if is_adding { set.insert(name.clone()) } else { set.remove(name) };
            confirm(Some(name), set.len() + others);
        }
        if names.is_empty() {
            confirm(None, others);
        }
        Ok(())
    }

    fn info(&mut self) {
        let Sentinel { server, name, port, connections, .. } = self.sentinel;
        let group = Topology::read(self.sentinel).map(|it| {
            let status = if it.primary.state.is_usable { "ok" } else { "sdown" };
            let (address, replicas) = (it.primary.name(), it.replicas.len());
            format!(
                "master0:name={name},status={status},address={address},slaves={replicas},\
                 sentinels={}\r\n",
                replicas + 1
            )
        });
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{}\r\ntsubame_version:{}\r\n{}:sentinel\r\n\
                     process_id:{}\r\nrun_id:{}\r\ntcp_port:{port}\r\n",
                    server.config.reported_redis_version(),
                    env!("CARGO_PKG_VERSION"),
                    server.config.identity().select("redis_mode", "server_mode"),
                    std::process::id(),
                    server.status.run_id,
                ),
            ),
            ("Clients", format!("connected_clients:{}\r\n", connections.load(Relaxed))),
            (
                "Sentinel",
                format!(
                    "sentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_running_scripts:0\r\n\
                     sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n{}",
                    u8::from(group.is_some()),
                    group.unwrap_or_default()
                ),
            ),
        ];
        let is_wanted = |section: &str| {
            let names = [section, "all", "default", "everything"];
            self.args.len() == 1
                || (1..self.args.len())
                    .any(|at| names.iter().any(|name| self.args.is(at, &name.to_lowercase())))
        };
        let wanted = sections.iter().filter(|(title, _)| is_wanted(title));
        let text: Vec<_> = wanted.map(|(title, body)| format!("# {title}\r\n{body}")).collect();
        self.reply.verbatim("txt", text.join("\r\n").as_bytes());
    }

    async fn sentinel(&mut self) -> Outcome {
        let is_local = ["ckquorum", "help", "myid"].iter().any(|name| self.args.is(1, name));
        if !is_local && self.is_isolated() {
            return Err(self.turn_away());
        }
        let (name, topology) = (&self.sentinel.name, Topology::read(self.sentinel));
        let is_named = self.args.get(2) == Some(name.as_bytes());
        let named = || topology.as_ref().filter(|_| is_named).ok_or(NO_SUCH_GROUP.to_owned());
        let (subcommand, reply) = (self.args.at(1).to_ascii_lowercase(), &mut self.reply);
        match (&subcommand[..], self.args.len()) {
            (b"get-master-addr-by-name" | b"get-primary-addr-by-name", 3) => {
                let Ok(topology) = named() else {
                    reply.null_array();
                    return Ok(());
                };
                reply.array(2);
                reply.bulk_str(&topology.primary.host);
                reply.bulk_int(topology.primary.port.into());
            }
            (b"masters" | b"primaries", 2) => {
                write_entries(reply, topology.map(|it| it.primary_entry(name)).as_slice());
            }
            (b"master" | b"primary", 3) => write_entry(reply, &named()?.primary_entry(name)),
            (b"replicas" | b"slaves", 3) => write_entries(reply, &named()?.replica_entries()),
            (b"sentinels", 3) => write_entries(reply, &named()?.sentinel_entries()),
            (b"ckquorum", 3) => match named()?.quorum() {
                (usable, needed) if usable >= needed => reply.simple(&format!(
                    "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
                )),
                (usable, needed) => {
                    return Err(format!(
                        "NOQUORUM {usable} usable Sentinels. A failover needs {needed} voters"
                    ));
                }
            },
            (b"myid", 2) => {
                let id = self.sentinel.server.cluster().map(|it| *it.map().my_id());
                reply.bulk_str(id.as_ref().map_or("", |id| id.as_str()));
            }
            (b"help", 2) => reply.help(HELP),
            // Every failover is coordinated.
            (b"failover", len) if len == 3 || len == 4 && self.args.is(3, "coordinated") => {
                named()?;
                self.fail_over().await?;
            }
            (subcommand, _) => return Err(explain(subcommand)),
        }
        Ok(())
    }

    /// Needs the permission for `CLUSTER FAILOVER`, as a user of the client port would.
    async fn fail_over(&mut self) -> Outcome {
        let (server, peer) = (&self.sentinel.server, self.session.peer.ip().to_canonical());
        let account = match &self.session.login {
            Some((user, password)) => server.users.authenticate(user, password),
            None => server.users.allows_anonymous().then(|| server.users.default_account()),
        };
        let is_protected = server.config.protected_mode.get() && !peer.is_loopback();
        let user = account.map(|it| it.user()).filter(|it| !(is_protected && it.is_nopass()));
        if !user.is_some_and(|user| server.may_run(&user, 0, &["cluster", "failover"])) {
            return Err(
                "NOPERM Authenticate as a user of the group that may run CLUSTER FAILOVER".into()
            );
        }
        let (sender, result) = tokio::sync::oneshot::channel();
        self.sentinel.consensus.run(Operation::Failover, Box::new(|it| _ = sender.send(it)));
        result.await.unwrap_or(Err(ConsensusError::NoQuorum)).map_err(|error| match error {
            ConsensusError::NoReplica => format!("NOGOODSLAVE {error}"),
            ConsensusError::FailoverInProgress => format!("INPROG {error}"),
            _ => format!("ERR {error}"),
        })?;
        tracing::info!("Failover requested on the Sentinel port by {}", self.session.peer);
        self.reply.ok();
        Ok(())
    }
}

/// Returns the error for a subcommand that a replication group does not have.
fn explain(subcommand: &[u8]) -> String {
    let alternative = match subcommand {
        b"monitor" => "Start the nodes with group-name and group-members instead",
        b"remove" | b"reset" => "Remove a node with `tsubame cluster remove-node`",
        b"set" | b"config" | b"debug" => {
            "Use CONFIG on the client port. down-after-milliseconds is cluster-node-timeout there"
        }
        b"flushconfig" => "The nodes save their state after every change",
        b"is-master-down-by-addr" | b"is-primary-down-by-addr" => {
            "The group elects its primary itself, so no Sentinel may monitor it"
        }
        b"info-cache" | b"pending-scripts" => {
            "Use `tsubame cluster status`, or subscribe to events"
        }
        b"simulate-failure" => "Use SENTINEL FAILOVER, or stop the primary",
        _ => {
            return "ERR unknown subcommand or wrong number of arguments. Try SENTINEL HELP."
                .into();
        }
    };
    let name = escape_arg(subcommand).to_string().to_uppercase();
    format!("ERR SENTINEL {name} is not supported by a replication group. {alternative}.")
}
