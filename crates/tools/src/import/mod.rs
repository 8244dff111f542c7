//! `tsubame import`: copies the keys of another server or cluster while it is in use.
//!
//! The tool copies values, not commands, so it works for multi-key commands across slots. Keyspace
//! notifications ([`feed`]) name the keys that must be copied again ([`keys`]). See
//! `docs/internals/cluster-tool.md`.

mod feed;
mod keys;
mod payloads;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::json;
use tsubame_client::ScanOptions;

use self::feed::Feed;
use self::keys::{BATCH_KEYS, Database, Key};
use self::payloads::PayloadClient;
use self::rules::LinkedSeries;
use crate::ServerCommands;
use crate::cluster::restore_functions;
use crate::common::{
    Connector, Deployment, Error, Interrupt, POLL_INTERVAL, Result, Session, TlsFiles,
};

const DETAILS: &str = "\
Set the password of the source in the environment variable TSUBAME_SOURCE_AUTH. The source must be
Redis 6 or later, Valkey or Tsubame. The tool enables keyspace notifications on it until it exits.";

/// The source must receive no write for this long before the import is complete.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The report keeps its warnings in memory, so further series that lack a rule are only counted.
const RULE_WARNINGS_MAX: usize = 10_000;
/// Commands after which keyspace events are not enough, so that all keys must be verified again:
///
/// * those on whole databases, and the writes of types without events, such as Bloom filters;
/// * `BITFIELD`, which pads a string even if it then writes nothing;
/// * `TS.CREATERULE`, because a rule can write and be deleted before the tool has seen it.
fn verify_after_commands(commands: ServerCommands) -> Vec<&'static str> {
    let mut names = (commands.writes_without_events)();
    names.extend(["flushall", "flushdb", "swapdb", "bitfield", "ts.createrule"]);
    names
}
/// Commands that change consumer groups or producers without a keyspace notification.
const STREAM_COMMANDS: &[&str] = &[
    "xreadgroup",
    "xack",
    "xackdel",
    "xnack",
    "xclaim",
    "xautoclaim",
    "xdelex",
    "xcfgset",
    "xidmprecord",
];

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct Args {
    #[command(flatten)]
    common: crate::common::CommonArgs,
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

pub(super) fn run(args: &Args, commands: ServerCommands) -> std::io::Result<()> {
    let (session, interrupt) = (Session::new(&args.common)?, Interrupt::register()?);
    let result = crate::common::block_on(import(&session, args, commands, &interrupt))?;
    session.report.finish(result.as_ref().err());
    Ok(result?)
}

async fn import(
    session: &Session,
    args: &Args,
    commands: ServerCommands,
    interrupt: &Interrupt,
) -> Result<()> {
    let (source, target) = interrupt.or(prepare(session, args)).await?;
    if session.report.is_dry_run {
        session.report.say("This was a dry run. Nothing has changed.");
        return Ok(());
    }
    let mut import = Import {
        session,
        evictions: target.sum("stats", |info| info.number("evicted_keys")).await?,
        feed: Feed::new(&source.primaries),
        source: Arc::new(source),
        target,
        databases: BTreeMap::new(),
        verify_after_commands: verify_after_commands(commands),
        baseline: Activity::default(),
        verified: 0,
        linked_series: LinkedSeries::default(),
        series_lacking_rules: 0,
    };
    let result = import.run(args, interrupt).await;
    if let Err(error) = import.feed.restore_settings().await {
        session.report.warn(format!("could not restore notify-keyspace-events: {error}"));
    }
    result?;
    import.report_lost_rules().await?;
    let (keys, verified) = (import.target.key_count().await?, import.verified);
    session.report.set("import", json!({ "keys": keys, "verified_keys": verified }));
    session.report.say(&format!("The import is complete. The target has {keys} key(s)."));
    Ok(())
}

/// Connects to both sides, and checks that the import can start.
async fn prepare(session: &Session, args: &Args) -> Result<(Deployment, Deployment)> {
    let source =
        Deployment::connect(args.source_connector()?, &args.from).await.map_err(|error| {
            // The connector's hint names the option for the target.
            let text = error.to_string().replace("use --tls", "use --source-tls");
            Error::Other(format!("cannot use the source: {text}"))
        })?;
    let target = Deployment::connect(session.connector.clone(), &args.cluster).await?;
    if !source.replication_ids().await?.is_disjoint(&target.replication_ids().await?) {
        return Err(Error::Other("the source is the target or one of its replicas".to_owned()));
    }
    // These two checks catch addresses that were given in the wrong order.
    let info = target.primaries[0].info("default").await?;
    if target.owners.is_empty() && info.text("group_name").is_empty()
        || info.text("tsubame_version").is_empty()
    {
        return Err(Error::Other(format!(
            "the target {} is not a Tsubame cluster or replication group",
            args.cluster
        )));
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
    /// Warns about each time series that lacks a compaction rule on the target.
    CheckRules,
}

/// Figures of the source that change with every write.
#[derive(Default, PartialEq, Eq)]
struct Activity {
    events: u64,
    /// The calls of [`verify_after_commands`] and [`STREAM_COMMANDS`].
    verify_after_calls: u64,
    stream_calls: u64,
    /// These change if a primary has been a replica meanwhile.
    replication_ids: BTreeSet<String>,
}

struct Import<'a> {
    session: &'a Session,
    source: Arc<Deployment>,
    target: Deployment,
    feed: Feed,
    databases: BTreeMap<u32, Database>,
    /// The target's `evicted_keys` at the start.
    evictions: u64,
    verify_after_commands: Vec<&'static str>,
    /// The activity before the last verification.
    baseline: Activity,
    /// The number of keys that the last verification compared.
    verified: u64,
    linked_series: LinkedSeries,
    /// The number of time series whose compaction rules have not reached the target.
    series_lacking_rules: usize,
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
            async |side: &Deployment| side.connector.connect_to_keys(&side.address, number).await;
        let database = Database {
            source: connect(&self.source).await?,
            target: connect(&self.target).await?,
            source_payloads: Rc::new(PayloadClient::new(&self.source, number)),
            target_payloads: Rc::new(PayloadClient::new(&self.target, number)),
            source_side: self.source.clone(),
        };
        Ok(self.databases.entry(number).or_insert(database).clone())
    }

    /// Copies the keys that have changed so far. Returns `false` if there are none.
    async fn copy_changes(&mut self) -> Result<bool> {
        let changes = self.feed.take_changes();
        for (number, keys) in &changes {
            let (database, keys) = (self.database(*number).await?, Vec::from_iter(keys.clone()));
            for batch in keys.chunks(BATCH_KEYS) {
                self.linked_series.update(*number, batch, &database.copy_changed(batch).await?);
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
            Pass::CopyStreams | Pass::CheckRules => ProgressBar::hidden(),
        };
        for number in numbers {
            self.scan_database(number, pass, &progress).await?;
        }
        let count = progress.position();
        progress.finish();
        Ok(count)
    }

    async fn scan_database(&mut self, number: u32, pass: Pass, bar: &ProgressBar) -> Result<()> {
        let database = self.database(number).await?;
        let client = if pass == Pass::Prune { &database.target } else { &database.source };
        let options = ScanOptions::new().count(1000);
        let options = match pass {
            Pass::CopyStreams => options.of_type("stream"),
            Pass::CheckRules => options.of_type(tsubame_timeseries::TYPE.name),
            _ => options,
        };
        let (mut scan, mut batch) = (client.scan_with(options), Vec::<Key>::new());
        while let Some(key) = scan.next().await {
            batch.push(key.map_err(|error| Error::Other(format!("SCAN failed: {error}")))?);
            if batch.len() == BATCH_KEYS {
                self.process_batch(number, pass, &batch).await?;
                bar.inc(std::mem::take(&mut batch).len() as u64);
            }
        }
        self.process_batch(number, pass, &batch).await?;
        bar.inc(batch.len() as u64);
        Ok(())
    }

    async fn process_batch(&mut self, number: u32, pass: Pass, keys: &[Key]) -> Result<()> {
        let database = self.database(number).await?;
        match pass {
            Pass::Copy | Pass::CopyStreams => database.copy(keys).await?,
            Pass::Verify => self.linked_series.update(number, keys, &database.verify(keys).await?),
            // The import is complete, so no changes are copied.
            Pass::CheckRules => return self.check_rules(number, keys).await,
            Pass::Prune => database.prune(keys).await?,
        }
        // Changes wait until many have accumulated, so that the scan keeps its pace.
        if self.feed.is_filling() {
            self.copy_changes().await?;
        }
        Ok(())
    }

    /// Compares and repairs all keys. Later changes show in the feed or in the activity.
    async fn verify(&mut self) -> Result<()> {
        self.source.check_unchanged().await?;
        if self.feed.has_gap() {
            self.feed.start().await?;
        }
        self.baseline = self.activity().await?;
        self.linked_series = LinkedSeries::default();
        self.verified = self.scan(Pass::Verify).await?;
        self.scan(Pass::Prune).await?;
        self.copy_changes().await?;
        self.session.report.say(&format!("Verified {} key(s).", self.verified));
        Ok(())
    }

    /// Warns about each time series whose compaction rules have not reached the target.
    async fn report_lost_rules(&mut self) -> Result<()> {
        if let Some(names) = std::mem::take(&mut self.linked_series).into_names() {
            for (number, keys) in names {
                for batch in Vec::from_iter(keys).chunks(BATCH_KEYS) {
                    self.check_rules(number, batch).await?;
                }
            }
        } else {
            self.scan(Pass::CheckRules).await?;
        }
        if self.series_lacking_rules > RULE_WARNINGS_MAX {
            let count = self.series_lacking_rules - RULE_WARNINGS_MAX;
            self.session.report.warn(format!("{count} more time series lack a compaction rule"));
        }
        Ok(())
    }

    async fn check_rules(&mut self, number: u32, keys: &[Key]) -> Result<()> {
        for key in self.database(number).await?.find_lost_rules(keys).await? {
            self.series_lacking_rules += 1;
            if self.series_lacking_rules <= RULE_WARNINGS_MAX {
                self.session.report.warn(format!(
                    "the time series \"{}\" in database {number} lacks a compaction rule on the \
                     target. Create it with TS.CREATERULE; both keys must be in one slot",
                    key.escape_ascii()
                ));
            }
        }
        Ok(())
    }

    /// Loads the function libraries of the source. `policy` is that of `FUNCTION RESTORE`.
    async fn copy_functions(&self, policy: &str) -> Result<()> {
        let payload: Vec<u8> = match self.source.primaries[0].call("FUNCTION DUMP", &[]).await {
            // Redis 6 has no functions.
            Err(error) if error.reply().is_some_and(|it| it.contains("unknown command")) => {
                return Ok(());
            }
            result => result?,
        };
        // As for keys, a source that has restarted must not replace the target's copy.
        self.source.check_primaries().await?;
        for target in &self.target.primaries {
            restore_functions(target, &payload, policy).await?;
        }
        Ok(())
    }

    async fn activity(&self) -> Result<Activity> {
        self.feed.flush(self.session.timeout).await?;
        Ok(Activity {
            events: self.feed.event_count(),
            verify_after_calls: self.source.calls(&self.verify_after_commands).await?,
            stream_calls: self.source.calls(STREAM_COMMANDS).await?,
            replication_ids: self.source.replication_ids().await?,
        })
    }

    /// Copies the last changes, and checks that the source has stopped changing.
    async fn complete(&mut self, args: &Args) -> Result<()> {
        self.source.check_unchanged().await?;
        let before = self.activity().await?;
        let quiet_time = tokio::time::sleep(QUIET_TIME);
        self.copy_changes().await?;
        let is_feed_complete = !self.feed.has_gap()
            && !self.linked_series.needs_verification()
            && before.verify_after_calls == self.baseline.verify_after_calls
            && before.replication_ids == self.baseline.replication_ids;
        if !args.quick_finish || !is_feed_complete {
            self.verify().await?;
        } else if before.stream_calls != self.baseline.stream_calls {
            self.scan(Pass::CopyStreams).await?;
        }
        self.copy_changes().await?;
        self.copy_functions(if args.replace { "FLUSH" } else { "REPLACE" }).await?;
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
