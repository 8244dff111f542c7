//! `tsubame cluster import`: copies the keys of another server or cluster while it is in use.
//!
//! The tool copies values, not commands, so it works for multi-key commands across slots. Keyspace
//! notifications ([`feed`]) name the keys that must be copied again ([`keys`]). See
//! `docs/internals/cluster-tool.md`.

mod feed;
mod keys;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::json;
use tsubame_client::ScanOptions;

use self::feed::Feed;
use self::keys::{BATCH_KEYS, Database, Key};
use super::apply::copy_functions;
use super::connection::TlsFiles;
use super::topology::{Cluster, SlotOwners, View, slot_owners};
use super::{Connector, Error, Interrupt, Node, POLL_INTERVAL, Result, Session};

const DETAILS: &str = "\
Set the password of the source in the environment variable TSUBAME_SOURCE_AUTH. The source must be
Redis 6 or later, Valkey or Tsubame. The tool enables keyspace notifications on it until it exits.";

/// The source must receive no write for this long before the import is complete.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// Commands that change keys without a keyspace notification.
const DATABASE_COMMANDS: &[&str] = &["flushall", "flushdb", "swapdb"];
const GROUP_COMMANDS: &[&str] =
    &["xreadgroup", "xack", "xackdel", "xnack", "xclaim", "xautoclaim", "xdelex"];

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::tools::cluster) struct Args {
    cluster: String,
    /// The source server, or any node of the source cluster.
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    /// Keeps copying changes until SIGINT or SIGTERM, and then completes the import.
    #[arg(long)]
    follow: bool,
    /// Omits the second verification after the signal, so that the writers can restart sooner.
    #[arg(long, requires = "follow")]
    quick_finish: bool,
    /// Accepts a target that has keys, as after an interrupted import. Deletes the keys and
    /// functions that the source does not have.
    #[arg(long)]
    replace: bool,
    /// The ACL user on the source.
    #[arg(long, value_name = "NAME", default_value = "default")]
    source_user: String,
    /// Connects to the source with TLS.
    #[arg(long)]
    source_tls: bool,
    /// Like --cacert, for the source.
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<String>,
    /// Like --cert, for the source.
    #[arg(long, value_name = "FILE")]
    source_cert: Option<String>,
    /// Like --key, for the source.
    #[arg(long, value_name = "FILE")]
    source_key: Option<String>,
}

impl Args {
    fn source_connector(&self) -> Result<Connector> {
        let (cacert, cert, key) = (&self.source_cacert, &self.source_cert, &self.source_key);
        Ok(Connector {
            user: self.source_user.clone(),
            password: std::env::var("TSUBAME_SOURCE_AUTH").ok(),
            tls: TlsFiles { cacert, cert, key }.load(self.source_tls, "--source-")?,
        })
    }
}

/// The source or the target: a standalone server or a cluster.
struct Side {
    connector: Connector,
    address: String,
    primaries: Vec<Node>,
    /// Empty for a standalone server.
    owners: SlotOwners,
    /// The `run_id` of each primary.
    run_ids: Vec<String>,
}

impl Side {
    async fn connect(connector: Connector, address: &str) -> Result<Self> {
        let node = connector.connect(address).await?;
        let (mut primaries, mut owners) = (vec![node.clone()], SlotOwners::new());
        if node.info("cluster").await?.number("cluster_enabled") == 1 {
            let members = Cluster::load(&connector, address).await?.members;
            super::plan::check_can_migrate(&members)?;
            owners = slot_owners(&members);
            let serving = members.iter().filter(|member| !member.slots.is_empty());
            primaries = serving.map(|member| member.node().cloned()).collect::<Result<_>>()?;
        }
        let mut run_ids = Vec::new();
        for node in &primaries {
            run_ids.push(node.info("server").await?.text("run_id").to_owned());
        }
        let side = Self { connector, address: address.to_owned(), primaries, owners, run_ids };
        side.check_unchanged().await?;
        Ok(side)
    }

    /// Returns the sum over all primaries of a figure in one section of `INFO`.
    async fn sum(&self, section: &str, figure: impl Fn(&super::Info) -> u64) -> Result<u64> {
        let mut total = 0;
        for node in &self.primaries {
            total += figure(&node.info(section).await?);
        }
        Ok(total)
    }

    async fn key_count(&self) -> Result<u64> {
        self.sum("keyspace", super::Info::key_count).await
    }

    async fn calls(&self, commands: &[&str]) -> Result<u64> {
        self.sum("commandstats", |info| {
            commands.iter().map(|name| info.part(&format!("cmdstat_{name}"), "calls")).sum()
        })
        .await
    }

    async fn databases(&self) -> Result<BTreeSet<u32>> {
        let mut databases = BTreeSet::new();
        for node in &self.primaries {
            databases.extend(node.info("keyspace").await?.databases());
        }
        Ok(databases)
    }

    /// Returns the replication IDs, which a primary shares with its replicas.
    async fn replication_ids(&self) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for node in &self.primaries {
            ids.insert(node.info("replication").await?.text("master_replid").to_owned());
        }
        Ok(ids)
    }

    /// Fails if a primary may have lost keys or received some without a notification.
    async fn check_unchanged(&self) -> Result<()> {
        for (node, run_id) in self.primaries.iter().zip(&self.run_ids) {
            let info = node.info("default").await?;
            let problem = if info.text("run_id") != run_id {
                "has restarted"
            } else if info.text("role") != "master" {
                "is not a primary"
            } else if !self.owners.is_empty()
                && slot_owners(&View::read(node).await?.members) != self.owners
            {
                "reports a failover or moved slots"
            } else {
                continue;
            };
            return Err(Error::Other(format!(
                "{} {problem}. Check the data on both sides before you import again",
                node.address
            )));
        }
        Ok(())
    }
}

pub(super) async fn run(session: &Session, args: &Args, interrupt: &Interrupt) -> Result<()> {
    let (source, target) = interrupt.or(prepare(session, args)).await?;
    if session.report.is_dry_run {
        session.report.say("This was a dry run. Nothing has changed.");
        return Ok(());
    }
    let mut import = Import {
        session,
        evictions: target.sum("stats", |info| info.number("evicted_keys")).await?,
        feed: Feed::new(&source.primaries),
        source,
        target,
        databases: BTreeMap::new(),
        baseline: Activity::default(),
        verified: 0,
    };
    let result = import.run(args, interrupt).await;
    if let Err(error) = import.feed.restore_settings().await {
        session.report.warn(format!("could not restore notify-keyspace-events: {error}"));
    }
    result?;
    let (keys, verified) = (import.target.key_count().await?, import.verified);
    session.report.set("import", json!({ "keys": keys, "verified_keys": verified }));
    session.report.say(&format!("The import is complete. The target has {keys} key(s)."));
    Ok(())
}

/// Connects to both sides, and checks that the import can start.
async fn prepare(session: &Session, args: &Args) -> Result<(Side, Side)> {
    let source = Side::connect(args.source_connector()?, &args.from).await?;
    let target = Side::connect(session.connector.clone(), &args.cluster).await?;
    if !source.replication_ids().await?.is_disjoint(&target.replication_ids().await?) {
        return Err(Error::Other("the source is the target or one of its replicas".to_owned()));
    }
    // These two checks catch addresses that were given in the wrong order.
    if target.owners.is_empty()
        || target.primaries[0].info("server").await?.text("tsubame_version").is_empty()
    {
        return Err(Error::Other(format!("the target {} is not a Tsubame cluster", args.cluster)));
    }
    let (keys, existing) = (source.key_count().await?, target.key_count().await?);
    if keys == 0 && existing > 0 {
        return Err(Error::Other(format!(
            "the source is empty, but the target has {existing} key(s)"
        )));
    }
    for node in &source.primaries {
        node.config(feed::SETTING).await?;
    }
    if existing > 0 && !args.replace {
        return Err(Error::Other(format!(
            "the target has {existing} key(s). Use --replace to overwrite or delete them"
        )));
    }
    for database in source.databases().await? {
        target.connector.connect_to_keys(&target.address, database).await?;
    }
    let (from, to) = (&args.from, &args.cluster);
    session.report.say(&format!("Copy {keys} key(s) from {from} to {to}"));
    session.report.step(json!({ "action": "import", "node": to, "from": from, "keys": keys }));
    if existing > 0 {
        session.report.say(&format!("Overwrite or delete the {existing} key(s) of {to}"));
        session.report.step(json!({ "action": "replace", "node": to, "keys": existing }));
    }
    Ok((source, target))
}

/// What a scan does with each key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Copy,
    CopyStreams,
    /// Compares each key of the source, and copies it if it differs.
    Verify,
    /// Deletes each key of the target that the source lacks.
    Prune,
}

/// Figures of the source that change with every write.
#[derive(Default, PartialEq, Eq)]
struct Activity {
    events: u64,
    /// The calls of [`DATABASE_COMMANDS`] and [`GROUP_COMMANDS`].
    database_calls: u64,
    group_calls: u64,
    /// These change if a primary has been a replica meanwhile.
    replication_ids: BTreeSet<String>,
}

struct Import<'a> {
    session: &'a Session,
    source: Side,
    target: Side,
    feed: Feed,
    databases: BTreeMap<u32, Database>,
    /// The target's `evicted_keys` at the start.
    evictions: u64,
    /// The activity before the last verification.
    baseline: Activity,
    /// The number of keys that the last verification compared.
    verified: u64,
}

impl Import<'_> {
    async fn run(&mut self, args: &Args, interrupt: &Interrupt) -> Result<()> {
        interrupt.or(self.feed.start()).await?;
        interrupt.or(self.scan(Pass::Copy)).await?;
        if args.follow {
            interrupt.or(self.verify()).await?;
            self.session.report.prompt(
                "The target is in sync and follows the source. Stop the writers, then press Ctrl-C \
                 to complete the import.",
            );
        }
        // A batch is never abandoned here, because the import continues after the signal.
        while args.follow && !interrupt.take() {
            if self.feed.has_gap() {
                interrupt.or(self.verify()).await?;
            } else if !self.copy_changes().await? {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        interrupt.or(self.complete(args)).await
    }

    async fn database(&mut self, number: u32) -> Result<Database> {
        if let Some(database) = self.databases.get(&number) {
            return Ok(database.clone());
        }
        let connect =
            async |side: &Side| side.connector.connect_to_keys(&side.address, number).await;
        let database =
            Database { source: connect(&self.source).await?, target: connect(&self.target).await? };
        Ok(self.databases.entry(number).or_insert(database).clone())
    }

    /// Copies the keys that have changed so far. Returns `false` if there are none.
    async fn copy_changes(&mut self) -> Result<bool> {
        let changes = self.feed.take_changes();
        for (number, keys) in &changes {
            let (database, keys) = (self.database(*number).await?, Vec::from_iter(keys.clone()));
            for batch in keys.chunks(BATCH_KEYS) {
                database.copy(batch).await?;
            }
        }
        Ok(!changes.is_empty())
    }

    /// Processes all keys of one side. Returns their number.
    async fn scan(&mut self, pass: Pass) -> Result<u64> {
        let side = if pass == Pass::Prune { &self.target } else { &self.source };
        let (numbers, total) = (side.databases().await?, side.key_count().await?);
        let progress = match pass {
            Pass::Copy => self.session.report.progress("Copying keys", total),
            Pass::Verify => self.session.report.progress("Verifying keys", total),
            Pass::Prune => self.session.report.progress("Checking for extra keys", total),
            Pass::CopyStreams => ProgressBar::hidden(),
        };
        for number in numbers {
            let database = self.database(number).await?;
            let client = if pass == Pass::Prune { &database.target } else { &database.source };
            let options = ScanOptions::new().count(1000);
            let options =
                if pass == Pass::CopyStreams { options.of_type("stream") } else { options };
            let (mut scan, mut batch) = (client.scan_with(options), Vec::<Key>::new());
            loop {
                let key = scan.next().await.transpose();
                let key = key.map_err(|error| Error::Other(format!("SCAN failed: {error}")))?;
                let is_last = key.is_none();
                batch.extend(key);
                if is_last || batch.len() == BATCH_KEYS {
                    match pass {
                        Pass::Copy | Pass::CopyStreams => database.copy(&batch).await?,
                        Pass::Verify => database.verify(&batch).await?,
                        Pass::Prune => self.prune(&database, &batch).await?,
                    }
                    progress.inc(std::mem::take(&mut batch).len() as u64);
                    // Changes wait until many have accumulated, so that the scan keeps its pace.
                    if self.feed.is_filling() {
                        self.copy_changes().await?;
                    }
                }
                if is_last {
                    break;
                }
            }
        }
        let count = progress.position();
        progress.finish();
        Ok(count)
    }

    async fn prune(&self, database: &Database, keys: &[Key]) -> Result<()> {
        let missing = database.missing_on_source(keys).await?;
        if !missing.is_empty() {
            // If the source has restarted empty, the target has the only copy.
            self.source.check_unchanged().await?;
        }
        database.copy(&missing).await
    }

    /// Compares and repairs all keys. Later changes show in the feed or in the activity.
    async fn verify(&mut self) -> Result<()> {
        self.source.check_unchanged().await?;
        if self.feed.has_gap() {
            self.feed.start().await?;
        }
        self.baseline = self.activity().await?;
        self.verified = self.scan(Pass::Verify).await?;
        self.scan(Pass::Prune).await?;
        self.copy_changes().await?;
        self.session.report.say(&format!("Verified {} key(s).", self.verified));
        Ok(())
    }

    async fn activity(&self) -> Result<Activity> {
        self.feed.flush(self.session.timeout).await?;
        Ok(Activity {
            events: self.feed.event_count(),
            database_calls: self.source.calls(DATABASE_COMMANDS).await?,
            group_calls: self.source.calls(GROUP_COMMANDS).await?,
            replication_ids: self.source.replication_ids().await?,
        })
    }

    /// Copies the last changes, and checks that the source has stopped changing.
    async fn complete(&mut self, args: &Args) -> Result<()> {
        self.source.check_unchanged().await?;
        let before = self.activity().await?;
        let quiet_time = tokio::time::sleep(QUIET_TIME);
        let is_feed_complete = !self.feed.has_gap()
            && before.database_calls == self.baseline.database_calls
            && before.replication_ids == self.baseline.replication_ids;
        if !args.quick_finish || !is_feed_complete {
            self.verify().await?;
        } else if before.group_calls != self.baseline.group_calls {
            self.scan(Pass::CopyStreams).await?;
        }
        self.copy_changes().await?;
        let policy = if args.replace { "FLUSH" } else { "REPLACE" };
        for target in &self.target.primaries {
            match copy_functions(&self.source.primaries[0], target, policy).await {
                // Redis 6 has no functions.
                Err(error) if error.reply().is_some_and(|it| it.contains("unknown command")) => {}
                result => result?,
            }
        }
        quiet_time.await;
        if self.activity().await? != before || self.feed.has_gap() {
            return Err(Error::Other(
                "the source is still receiving writes, so the target is incomplete. Run the import \
                 again with --replace --follow, and stop the writers before you end it"
                    .to_owned(),
            ));
        }
        self.source.check_unchanged().await?;
        self.target.check_unchanged().await?;
        if self.target.sum("stats", |info| info.number("evicted_keys")).await? != self.evictions {
            return Err(Error::Other(
                "the target has evicted keys; raise its maxmemory".to_owned(),
            ));
        }
        Ok(())
    }
}
